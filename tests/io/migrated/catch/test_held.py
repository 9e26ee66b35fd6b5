"""A process is caught at its exec, described, and released or used as a deputy.  Only private copies are marked."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from migrated.catch.description import JobOwner
from migrated.catch.held import HeldProcess
from migrated.catch.messages import Caught, FromPlacer, RanAway, RunsAtHome, WasPlaced
from migrated.catch.waiting import find_waiting, is_before_start, release_waiting
from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.deputy.create import make_deputy
from migrated.probe.status import state_of
from migrated.ptrace.freezer import Freezer
from omprotocol.reason import NO_REASON
from tests.support.catching import MarkedProgram

pytestmark = [pytest.mark.root, pytest.mark.needs("dash")]

PARENT = """
import ctypes, fcntl, os, resource, signal, sys
libc = ctypes.CDLL(None)
if not (pid := os.fork()):
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    os.setpgid(0, 0)
    os.sched_setaffinity(0, {cpus})
    {before}
    os.setgroups([7]); os.setgid(1001); os.setuid(1000)
    {as_user}
    os.execve({command!r}[0], {command!r}, {{"A": "b"}})
while os.WIFSTOPPED(status := os.waitpid(pid, os.WUNTRACED)[1]):
    print("stopped", os.WSTOPSIG(status), flush=True)
print("status", status)
"""


@dataclass
class Catch:
    held: HeldProcess
    deadline_ns: int
    parent: subprocess.Popen[str]
    reports: list[FromPlacer]
    signals: list[bytes] = field(default_factory=list)
    killed: asyncio.Event = field(default_factory=asyncio.Event)

    async def commit(self) -> None:
        self.held.describe()
        await self.held.commit(self.signals.append, self.killed.set)

    async def line(self) -> str:
        assert self.parent.stdout is not None
        return (await asyncio.to_thread(self.parent.stdout.readline)).strip()


@pytest.fixture
def shell(run_label: str):
    directory = Path(f"/tmp/catch-{run_label}")
    directory.mkdir(mode=0o755)
    yield shutil.copy("/bin/dash", directory / "sh")
    shutil.rmtree(directory)


@contextlib.asynccontextmanager
async def caught(
    shell: Path, *command: str, before: str = "", as_user: str = "", wait_s: float = 20
) -> AsyncIterator[Catch]:
    marked = MarkedProgram(shell)
    source = PARENT.format(
        before=before, as_user=as_user, cpus=os.sched_getaffinity(0), command=command or (str(shell), "-c", "echo ran")
    )
    with subprocess.Popen(
        [sys.executable, "-S", "-c", source],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        cwd=shell.parent,
        stderr=subprocess.STDOUT,
    ) as parent:
        pid, deadline_ns = await marked.catch(wait_s)
        reports = list[FromPlacer]()
        held = HeldProcess(Caught(pid, 2, deadline_ns), reports.append)
        try:
            yield Catch(held, deadline_ns, parent, reports)
        finally:
            await held.end(signal.SIGKILL, 0)
            await asyncio.to_thread(parent.wait)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not condition():
            await asyncio.sleep(0.002)


def test_the_description_is_the_call_and_the_state(shell: Path) -> None:
    async def check() -> None:
        setting = "os.umask(0o27); os.nice(3); signal.signal(2, signal.SIG_IGN); signal.pthread_sigmask(0, [10])"
        async with caught(shell, "./sh", "-c", "", "two words", as_user=setting) as catch:
            start = catch.held.describe()
            assert (start.path, start.arguments) == (b"./sh", [b"./sh", b"-c", b"", b"two words"])
            assert (start.environment, start.directory) == ([b"A=b"], bytes(shell.parent))
            assert (start.owner, start.ppid, start.pgid) == (JobOwner(1000, 1001, (7,)), catch.parent.pid, start.pid)
            assert (start.umask, start.nice - os.nice(0), start.blocked_signals) == (0o27, 3, 1 << 9)
            assert start.ignored_signals & 2
            assert [one.kind for one in start.descriptors] == ["null", "pipe", "pipe"]
            assert (start.duplicates, start.program.path, start.script) == ({2: 1}, bytes(shell), None)

    asyncio.run(check())


def test_a_script_is_described_by_its_original_call(shell: Path) -> None:
    script = shell.with_name("job")
    script.write_text(f"#! {shell}  -e \necho ran $1\n")
    script.chmod(0o755)

    async def check() -> None:
        async with caught(shell, "job", "job") as catch:
            start = catch.held.describe()
            assert (start.path, start.arguments) == (b"job", [b"job", b"job"])
            assert start.script is not None
            assert start.script.path == bytes(script)
        outer = shell.with_name("outer")
        outer.write_text(f"#!{script}\n")
        outer.chmod(0o755)
        async with caught(shell, "outer") as catch:
            with pytest.raises(StaysHome, match="a script as its interpreter"):
                catch.held.describe()

    asyncio.run(check())


@pytest.mark.parametrize(
    ("as_user", "words"),
    [
        ("signal.alarm(100)", "a timer"),
        ("signal.setitimer(signal.ITIMER_PROF, 100)", "a timer"),
        ("libc.prctl(1, 15, 0, 0, 0)", "prctl"),
        ("libc.prctl(36, 1, 0, 0, 0)", "prctl"),
        ("libc.personality(0x8)", "personality PER_LINUX32"),
        ("os.waitid(os.P_PID, os.fork() or os._exit(0), os.WEXITED | os.WNOWAIT)", "had children"),
        ("signal.pthread_sigmask(0, [10]); os.kill(os.getpid(), 10)", "pending"),
        ("os.dup2(os.open('/', os.O_RDONLY), 9)", "descriptor 9 is /"),
        ("os.dup2(os.open('sh', os.O_RDONLY), 9); fcntl.flock(9, fcntl.LOCK_SH)", "descriptor 9 is locked: /.*/sh"),
        ("os.dup2(os.eventfd(0), 9)", "descriptor 9 is of the kind eventfd"),
        ("os.chdir('/proc')", "/proc"),
        ("os.execv('/usr/bin/unshare', ['unshare', '-Urm', './sh', '-c', 'echo ran'])", "as in a container"),
    ],
)
def test_what_a_new_process_would_lack_keeps_it_at_home(shell: Path, as_user: str, words: str) -> None:
    async def check() -> None:
        async with caught(shell, as_user=as_user) as catch:
            with pytest.raises(StaysHome, match=words) as refusal:
                await catch.commit()
            await catch.held.release(refusal.value.reason)
            assert [await catch.line(), await catch.line()] == ["ran", "status 0"]
            assert catch.reports == [RunsAtHome(catch.held.pid, refusal.value.reason.to_wire())]

    asyncio.run(check())


def test_native_code_is_compiled_at_home(shell: Path) -> None:
    async def check() -> None:
        async with caught(shell, str(shell), "-march=native") as catch:
            with pytest.raises(StaysHome, match="-march=native"):
                catch.held.describe()

    asyncio.run(check())


def test_a_waiting_process_is_recognised_while_it_is_on_a_processor(shell: Path) -> None:
    async def check() -> None:
        async with caught(shell) as catch:
            for signo in [signal.SIGSTOP, signal.SIGCONT] * 200:  # each wakes it for a moment
                os.kill(catch.held.pid, signo)
                assert is_before_start(catch.held.pid)
            await catch.held.release(NO_REASON)
            while (line := await catch.line()).startswith("stopped"):
                pass
            assert line == "ran"

    asyncio.run(check())


def test_a_process_that_another_has_released_cannot_be_committed(shell: Path) -> None:
    async def check() -> None:
        async with caught(shell, wait_s=0) as catch:
            await until(lambda: (catch.held.pid, catch.deadline_ns) in find_waiting())
            assert (is_before_start(catch.held.pid), is_before_start(catch.parent.pid)) == (True, False)
            assert await release_waiting(catch.held.pid, catch.deadline_ns)
            with pytest.raises(StaysHome):
                await catch.commit()
            await catch.held.release(NO_REASON)
            assert [await catch.line(), await catch.line()] == ["ran", "status 0"]

    asyncio.run(check())


def test_a_program_that_never_ran_away_starts_at_home_with_its_signals(shell: Path) -> None:
    async def check() -> None:
        command = "while read -r a b; do case $a in ShdPnd:|SigBlk:) echo $b; esac; done </proc/$$/status"
        async with caught(shell, str(shell), "-c", command, as_user="signal.pthread_sigmask(0, [10])") as catch:
            await catch.commit()
            assert not await release_waiting(catch.held.pid, catch.deadline_ns)
            os.kill(catch.held.pid, 10)
            await until(lambda: catch.signals)
            await catch.held.release(NotPlaced.START_HOST_FULL(node=2))
            assert [int(await catch.line(), 16) for _ in range(2)] == [1 << 9, 1 << 9]

    asyncio.run(check())


@pytest.mark.parametrize("status", [0, 7 << 8, signal.SIGTERM, signal.SIGINT, signal.SIGSEGV, signal.SIGKILL])
def test_the_deputy_ends_as_the_body_did(shell: Path, status: int) -> None:
    async def check() -> None:
        async with caught(shell, as_user="signal.signal(2, signal.SIG_IGN)") as catch:
            await catch.commit()
            await catch.held.end(status, 1.5)
            assert await catch.line() == f"status {status}"
            assert catch.reports == [WasPlaced(catch.held.pid), RanAway(catch.held.pid, 1.5)]
            assert not catch.killed.is_set()

    asyncio.run(check())


def test_signals_are_passed_on_and_stops_are_shown(shell: Path) -> None:
    async def check() -> None:
        async with caught(shell) as catch:
            await catch.commit()
            pid = catch.held.pid

            async def send(signo: int) -> None:
                catch.signals.clear()
                sender = await asyncio.to_thread(subprocess.check_output, ["sh", "-c", f"kill -{signo} {pid}; echo $$"])
                await until(lambda: catch.signals)
                assert [(info[0], int.from_bytes(info[16:20], "little")) for info in catch.signals] == [
                    (signo, int(sender))
                ]

            await send(signal.SIGTERM)
            await send(signal.SIGTSTP)
            await send(signal.SIGSTOP)
            assert await catch.line() == f"stopped {signal.SIGSTOP}"
            await send(signal.SIGCONT)
            await send(signal.SIGSTOP)
            assert await catch.line() == f"stopped {signal.SIGSTOP}"
            await catch.held.end(3 << 8, 0)
            assert await catch.line() == "status 768"

    asyncio.run(check())


def test_a_killed_deputy_is_reported(shell: Path) -> None:
    async def check() -> None:
        async with caught(shell) as catch:
            await catch.commit()
            os.kill(catch.held.pid, signal.SIGKILL)
            await catch.killed.wait()
            assert await catch.line() == "status 9"

    asyncio.run(check())


def test_once_detached_it_cannot_be_released_and_becomes_a_deputy(shell: Path, run_label: str) -> None:
    async def check() -> None:
        async with caught(shell) as catch:
            await catch.commit()
            await catch.held.detach()
            pid = catch.held.pid
            try:
                await release_waiting(pid, catch.deadline_ns)
                os.kill(pid, signal.SIGTERM)
                await until(lambda: state_of(pid) == "S")
                freezer = Freezer.create(pid, run_label)
                freezer.freeze()
                assert make_deputy(pid, freezer).pending == [signal.SIGTERM]
            finally:
                os.kill(pid, signal.SIGKILL)
            assert await catch.line() == "status 9"

    asyncio.run(check())


@pytest.mark.parametrize("user", ["", "os.setuid = os.setgid = lambda _: None"], ids=["ordinary", "root"])
def test_a_process_that_root_has_confined_runs_at_home(shell: Path, user: str) -> None:
    confine = "libc.syscall(446, libc.syscall(444, (1 << 11).to_bytes(8, 'little'), 8, 0), 0)"

    async def check() -> None:
        async with caught(shell, before=f"assert {confine} == 0; {user}") as catch:
            with pytest.raises(StaysHome, match="Landlock") as refusal:
                await catch.commit()
            await catch.held.release(refusal.value.reason)
            assert (await catch.line(), await catch.line()) == ("ran", "status 0")

    asyncio.run(check())
