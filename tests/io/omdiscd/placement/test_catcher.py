"""The real catcher, with the test as its daemon and a stand-in placer.  Only a private copy of a shell is marked."""

import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import msgspec
import pytest

from balancer.starts.lifetimes import Executable
from balancer.starts.slots import NodeSize
from migrated.catch.description import JobOwner
from migrated.catch.exec_events import ExecEvents, markable
from migrated.probe.status import state_of
from omdiscd.io.program_keys import script_checksum
from omdiscd.placement import catcher_process
from omdiscd.placement.messages import (
    CatchLoads,
    CatchOrder,
    CatchPrograms,
    CatchRules,
    FromCatcher,
    LinkOutcome,
    LinkWanted,
    OrderTaken,
)
from omlab.node import wait_for

pytestmark = [pytest.mark.root, pytest.mark.needs("dash")]
OWNER = JobOwner(1000, 1000)
JOB = "echo ran"
AT_HOME, PLACED = "ran\n0\n", "42\n"
PROMISED_S = 1.0
BUSY_MACHINE_S = 2.0
AS_USER = {"user": 1000, "group": 1000, "extra_groups": []}


class Rig:
    def __init__(self, directory: Path, ends: ExitStack) -> None:
        self.directory, self.ends = directory, ends
        self.shell = str(shutil.copy("/bin/dash", directory / "dash"))
        self.file = markable(self.shell)
        self.hosts = [NodeSize(2, 1.0, 1.0), NodeSize(3, 1.0, 0.9)]
        self.idlers = [self.keep(subprocess.Popen(["sleep", "600"])).pid for _ in range(3)]
        self.unexpected: list[FromCatcher] = []
        self.start_catcher()

    def keep(self, process: subprocess.Popen) -> subprocess.Popen:
        self.ends.enter_context(process)
        self.ends.callback(process.kill)
        return process

    def start_catcher(self) -> None:
        self.daemon, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.ends.enter_context(self.daemon).settimeout(30)
        with theirs:
            self.catcher = self.keep(catcher_process._start(self.directory, theirs))
        self.send(
            CatchPrograms([self.file], frozenset({Executable(self.shell, script_checksum("dash", [JOB.encode()]))}))
        )

    def start_placer(self, *arguments: str) -> None:
        command = [sys.executable, Path(__file__).with_name("stand_in_placer.py"), self.directory, *arguments]
        self.placer = self.keep(subprocess.Popen(command, stdout=subprocess.PIPE))
        assert self.placer.stdout.readline() == b"ready\n"

    def send(self, message: object) -> None:
        self.daemon.send(msgspec.msgpack.encode(message))

    def expect(self, kind: type):
        while not isinstance(message := msgspec.msgpack.decode(self.daemon.recv(1 << 17), type=FromCatcher), kind):
            self.unexpected.append(message)
        return message

    def learn(self, path: Path) -> None:
        """Make this the only program that is worth placing."""
        self.send(CatchPrograms([markable(str(path))], frozenset({Executable(str(path))})))

    def load(self, busy: int, cpus: float = 1.0) -> None:
        """Tell the catcher of that many busy processes, and wait until it has acted on that."""
        other = markable(str(shutil.copy("/bin/true", self.directory / "true")))
        self.send(CatchOrder(1 << 30, 2, other))
        self.expect(OrderTaken)  # it has started, so the loads will be fresh
        jobs = dict.fromkeys(self.idlers[:busy], 1.0)
        self.send(CatchLoads(time.monotonic(), NodeSize(1, cpus, 1.0), self.hosts, jobs))
        self.send(CatchOrder(1 << 30, 2, other))
        self.expect(OrderTaken)

    def link(self, *arguments: str) -> None:
        """Crowd home, and connect the catcher with a placer."""
        self.start_placer(*arguments)
        self.send(LinkOutcome(OWNER, 2, True))
        self.load(2)

    def job(self, code: str = JOB, redirection: str = "") -> subprocess.Popen:
        command = ["bash", "-c", f'{redirection} {self.shell} -c "{code}"; echo $?']
        options = {**AS_USER, "start_new_session": True, "cwd": "/"}
        return self.keep(
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=-1, stderr=-1, text=True, **options)
        )

    def run(self, code: str = JOB) -> str:
        began = time.monotonic()
        output = self.job(code).communicate(timeout=20)[0]
        assert time.monotonic() - began < PROMISED_S + BUSY_MACHINE_S
        return output

    def placed(self) -> str:
        """The output of the first job that is placed.  The catcher may lose the race with a few."""
        for _ in range(10):
            self.load(2)
            if (output := self.job().communicate(timeout=20)[0]) != AT_HOME:
                break
        return output


@pytest.fixture
def one_processor() -> Iterator[None]:
    """With its real-time priority, the catcher then wins every race, and the test runs only while it is idle."""
    cpus = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cpus)})
    yield
    os.sched_setaffinity(0, cpus)


@pytest.fixture
def rig(run_label: str) -> Iterator[Rig]:
    directory = Path(f"/tmp/catcher-{run_label}")
    directory.mkdir(mode=0o755)
    with ExitStack() as ends:
        ends.callback(shutil.rmtree, directory)
        yield Rig(directory, ends)


def test_only_a_known_script_is_placed_and_only_while_home_is_full(rig: Rig) -> None:
    rig.link()
    assert rig.placed() == PLACED
    assert rig.run("echo other") == "other\n0\n"
    rig.load(0)
    assert rig.run() == AT_HOME


def test_the_rules_of_an_ancestor_apply(rig: Rig) -> None:
    rig.link()
    rig.send(CatchRules({os.getpid(): frozenset({3})}))
    assert rig.placed() == "43\n"
    rig.send(CatchRules({os.getpid(): frozenset()}))
    assert rig.placed() == AT_HOME


def test_a_compiler_that_only_links_runs_at_home(one_processor: None, rig: Rig) -> None:
    def status(*arguments: str) -> int:
        rig.load(2)
        return subprocess.call([gcc, *arguments], cwd="/", stdin=subprocess.DEVNULL, **AS_USER)

    rig.learn(gcc := Path(shutil.copy("/bin/true", rig.directory / "gcc")))
    rig.link()
    assert any(status("a.c", "b.o") == int(PLACED) for _ in range(10))  # the catcher may lose the race with a few
    assert status("a.o", "b.o") == 0


def test_a_process_of_another_pid_namespace_passes(rig: Rig) -> None:
    rig.link()
    user = ["setpriv", "--reuid=1000", "--regid=1000", "--clear-groups"]
    assert subprocess.check_output(["unshare", "-pf", *user, rig.shell, "-c", JOB], timeout=20) == b"ran\n"


def test_an_exec_waits_briefly_for_a_link_that_is_being_opened(rig: Rig) -> None:
    rig.load(2)
    assert rig.run() == AT_HOME
    assert [rig.expect(LinkWanted), rig.expect(LinkWanted)] == [LinkWanted(OWNER, 2), LinkWanted(OWNER, 3)]
    rig.link()
    assert rig.placed() == PLACED


def test_an_exec_that_is_not_placed_asks_for_no_link(rig: Rig) -> None:
    """Without a link its user gets no placer and no standing jail, and it has nothing to wait for."""
    rig.load(2)
    assert rig.run("echo other") == "other\n0\n"
    rig.load(2)
    assert rig.job(redirection="3</").communicate(timeout=20)[0] == AT_HOME  # an open directory keeps it at home
    rig.load(2)
    assert [message for message in rig.unexpected if isinstance(message, LinkWanted)] == []


def test_an_exec_does_not_wait_for_that_of_another_process(rig: Rig) -> None:
    """One exec is kept where it holds the lock that a seize needs, as one of low priority is on a busy machine."""
    loader = "/lib64/ld-linux-x86-64.so.2"
    shutil.copy(loader, rig.directory / "loader")
    slow, script = Path(shutil.copy("/bin/dash", rig.directory / "slow")), rig.directory / "script"
    slow.write_bytes(slow.read_bytes().replace(loader.encode(), b"./loader".ljust(len(loader), b"\0"), 1))
    script.write_text(f"#!{slow}\necho late\n")
    script.chmod(0o755)
    rig.send(CatchPrograms([rig.file, markable(str(slow))]))
    rig.load(2, cpus=0.1)
    events = ExecEvents()
    rig.ends.callback(events.close)
    events.mark([], [markable(str(rig.directory / "loader"))])
    held = rig.keep(subprocess.Popen(["bash", "-c", "./script; true"], cwd=rig.directory, stdout=-1, **AS_USER))
    assert select.select([events.fd], [], [], 20)[0]
    (event,) = events.read()
    assert rig.job().communicate(timeout=20)[0] == AT_HOME
    rig.load(2, cpus=0.1)  # the catcher still answers
    events.allow(event)
    assert held.communicate(timeout=20)[0] == b"late\n"


def test_compilers_wait_largest_first_take_signals_and_run_at_home_without_a_catcher(
    one_processor: None, rig: Rig
) -> None:
    def start(*sources: str) -> subprocess.Popen:
        rig.load(3, cpus=0.3)
        options = {"cwd": rig.directory, "stdin": subprocess.DEVNULL, "stdout": -1, **AS_USER}
        return rig.keep(subprocess.Popen([gcc, "-c", JOB, *sources], **options))

    def queued(*sources: str) -> subprocess.Popen:
        job = start(*sources)
        wait_for(lambda: state_of(job.pid) == "t", "a stopped process", 20)
        return job

    del rig.hosts[1:]
    rig.learn(gcc := Path(shutil.copy("/bin/dash", rig.directory / "gcc")))
    rig.link("long")
    placed = []
    while not placed:  # the first runs at home if the placer is late in naming its links
        if rig.placer.stdout in select.select([rig.placer.stdout, (job := start()).stdout], [], [])[0]:
            assert int(rig.placer.stdout.readline()) == job.pid
            placed.append(job)
    (rig.directory / "small.c").write_text("int a;")
    (rig.directory / "large.cc").write_text("int a, b;")
    last = queued("small.c", "missing.c")
    resized, terminated = queued(f"-I{'long' * 2000}", "large.cc"), queued()
    resized.send_signal(signal.SIGWINCH)
    terminated.terminate()
    assert terminated.wait(20) == -signal.SIGTERM
    placed[0].kill()
    assert int(rig.placer.stdout.readline()) == resized.pid
    assert state_of(last.pid) == "t"
    rig.catcher.kill()
    assert last.communicate(timeout=20)[0] == b"ran\n"


@pytest.mark.parametrize("signo", [signal.SIGSTOP, signal.SIGKILL])
@pytest.mark.parametrize("victim", ["catcher", "placer"])
def test_an_exec_goes_on_at_home_if_a_helper_has_failed(rig: Rig, victim: str, signo: int) -> None:
    rig.link()
    assert rig.placed() == PLACED
    getattr(rig, victim).send_signal(signo)
    assert [rig.run(), rig.run()] == [AT_HOME, AT_HOME]


@pytest.mark.parametrize("signo", [signal.SIGSTOP, signal.SIGKILL])
@pytest.mark.parametrize("victims", [["catcher"], ["placer"], ["catcher", "placer"]], ids="+".join)
def test_a_waiting_process_runs_once_if_helpers_fail(rig: Rig, victims: list[str], signo: int) -> None:
    rig.link("slow")
    while not select.select([rig.placer.stdout, (job := rig.job()).stdout], [], [], 20)[0].count(rig.placer.stdout):
        rig.load(2)  # the catcher has lost the race
    began = time.monotonic()
    for victim in victims:
        getattr(rig, victim).send_signal(signo)
    if len(victims) == 2:
        rig.catcher.wait(20)
        rig.start_catcher()  # as the daemon does
    assert job.communicate(timeout=20)[0] == (AT_HOME if "placer" in victims else PLACED)
    assert len(victims) == 2 or time.monotonic() - began < PROMISED_S + BUSY_MACHINE_S


def test_a_placer_that_is_slow_but_not_silent_keeps_its_process(rig: Rig) -> None:
    del rig.hosts[1:]  # with two, the choice depends on when the end of an earlier job is reported
    rig.link("slow")
    assert rig.placed() == PLACED


def test_a_placer_gets_processes_again_after_it_was_stopped(rig: Rig) -> None:
    del rig.hosts[1:]
    rig.link()
    assert rig.placed() == PLACED
    rig.placer.send_signal(signal.SIGSTOP)
    assert [rig.run(), rig.run()] == [AT_HOME, AT_HOME]
    rig.placer.send_signal(signal.SIGCONT)
    wait_for(lambda: rig.placed() == PLACED, "a placed program", 20)


def test_without_its_daemon_the_catcher_ends(rig: Rig) -> None:
    rig.link()
    rig.daemon.close()
    assert rig.catcher.wait(20) == 0
    assert rig.run() == AT_HOME


def test_with_a_silent_daemon_nothing_is_placed(rig: Rig) -> None:
    rig.link()
    rig.send(CatchLoads(time.monotonic() - 3, NodeSize(1, 1, 1), [NodeSize(2, 1, 1)], dict.fromkeys(rig.idlers, 1.0)))
    assert rig.run() == AT_HOME


def test_a_compilation_asks_for_a_compiler_jail(rig: Rig) -> None:
    rig.learn(gcc := Path(shutil.copy("/bin/dash", rig.directory / "gcc")))
    rig.load(2)
    rig.keep(subprocess.Popen([gcc, "-c", JOB], cwd="/", stdin=subprocess.DEVNULL, stdout=-1, **AS_USER))
    assert rig.expect(LinkWanted) == LinkWanted(OWNER, 2, for_compilers=True)
