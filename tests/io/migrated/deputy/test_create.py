"""A process that becomes a deputy looks unchanged from outside, drops its memory and carries out commands."""

import os
import select
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from migrated.core.errors import DeputyCreationFailed, ProcessGone
from migrated.core.x86 import Call
from migrated.deputy.channel import DeputyChannel, ForwardedSignal
from migrated.deputy.create import Deputy, make_deputy
from migrated.deputy.exit_delay import allow_exit
from migrated.deputy.inject_fd import inject_descriptor
from migrated.deputy.remote_calls import delay_exit, run_in_deputy
from migrated.ptrace.freezer import Freezer, hierarchies
from migrated.ptrace.tracee import Tracee, raw_syscall
from omprotocol import linux_calls
from tests.support.interpreter import PYTHON

pytestmark = pytest.mark.root

_PROGRAM = """
import os, signal, sys, threading, time
data = os.urandom(8 << 20)
threads = [threading.Thread(target=threading.Event().wait, daemon=True) for _ in range({threads})]
for thread in threads:
    thread.start()
os.write(1, b"ready\\n")
while byte := os.read(0, 1):
    os.write(1, byte + b"\\n")
"""


class Original:
    """A running test program that can be frozen and turned into a deputy."""

    def __init__(self, threads: int = 0, user: int = 0) -> None:
        self.process = subprocess.Popen(
            [PYTHON, "-c", _PROGRAM.format(threads=threads)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            user=user or None,
            group=user or None,
            extra_groups=[] if user else None,
            process_group=0,  # a stop signal is ignored in an orphaned group, as a run without a shell may be
        )
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == b"ready\n"
        self.pid = self.process.pid

    def make_deputy(self, once_frozen: Callable[[], None] = lambda: None) -> tuple[Deputy, DeputyChannel]:
        freezer = Freezer.create(self.pid, f"{run_name()}-{self.pid}")
        freezer.freeze(20.0)
        once_frozen()
        made = make_deputy(self.pid, freezer)
        assert not os.path.exists(freezer.path)
        return made, DeputyChannel.open_first(self.pid, made)

    def echoes(self) -> bool:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(b"x")
        self.process.stdin.flush()
        return self.process.stdout.readline() == b"x\n"

    def status(self, field: str) -> str:
        lines = Path(f"/proc/{self.pid}/status").read_text().splitlines()
        return next(line.split(":", 1)[1].strip() for line in lines if line.startswith(field + ":"))


@pytest.fixture
def originals() -> Iterator[list[Original]]:
    made: list[Original] = []
    yield made
    for original in made:
        original.process.kill()
        original.process.wait()
        for stream in (original.process.stdin, original.process.stdout):
            assert stream is not None
            stream.close()


def _signals(channel: DeputyChannel, count: int) -> list[ForwardedSignal]:
    found: list[ForwardedSignal] = []
    while len(found) < count:
        assert select.select([channel.fileno()], [], [], 20.0)[0], f"only {found} came"
        found += channel.receive()
    return found


def run_name() -> str:
    return os.environ["OPENMOSIX_TEST_RUN"]


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 20.0
    while not condition():
        assert time.monotonic() < deadline
        os.sched_yield()


def _wait_for_state(original: Original, letter: str) -> None:
    deadline = time.monotonic() + 20.0
    while original.status("State")[0] != letter:
        assert time.monotonic() < deadline, f"state is {original.status('State')}"
        os.sched_yield()


@pytest.mark.parametrize(("threads", "user"), [(0, 0), (5, 0), (3, 1000)])
def test_a_deputy_is_small_quiet_and_looks_like_the_original(
    originals: list[Original], threads: int, user: int
) -> None:
    original = Original(threads, user)
    originals.append(original)
    before = {name: Path(f"/proc/{original.pid}/{name}").read_bytes() for name in ("cmdline", "environ", "comm")}
    executable = os.readlink(f"/proc/{original.pid}/exe")
    tids = sorted(os.listdir(f"/proc/{original.pid}/task"))
    _, channel = original.make_deputy()
    assert channel.ping(20.0)
    assert int(original.status("VmRSS").split()[0]) < 100
    assert original.status("TracerPid") == "0"
    _wait_for_state(original, "S")
    assert {name: Path(f"/proc/{original.pid}/{name}").read_bytes() for name in before} == before
    assert os.readlink(f"/proc/{original.pid}/exe") == executable
    assert sorted(os.listdir(f"/proc/{original.pid}/task")) == tids
    assert os.waitid(os.P_PID, original.pid, os.WSTOPPED | os.WCONTINUED | os.WEXITED | os.WNOHANG) is None
    channel.close()


def test_a_deputy_is_made_even_if_no_thread_can_be_started(
    originals: list[Original], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_thread: object) -> None:
        raise RuntimeError("can't start new thread")

    original = Original()
    originals.append(original)
    groups = Path(f"/proc/{original.pid}/cgroup")
    before = groups.read_text()
    monkeypatch.setattr("threading.Thread.start", refuse)
    _, channel = original.make_deputy()
    assert channel.ping(20.0)
    assert groups.read_text() == before
    channel.close()


def test_signals_are_forwarded_with_their_sender(originals: list[Original]) -> None:
    original = Original()
    originals.append(original)
    _, channel = original.make_deputy()
    for signo in (signal.SIGUSR1, signal.SIGTERM, signal.SIGINT, signal.SIGRTMIN + 3):
        os.kill(original.pid, signo)
        (forwarded,) = _signals(channel, 1)
        assert (forwarded.signo, forwarded.code, forwarded.sender_pid) == (signo, 0, os.getpid())
    channel.close()


def test_a_pending_signal_does_not_absorb_the_next_one(originals: list[Original]) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])  # the child inherits the mask, so it stays pending
    try:
        original = Original()
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGUSR1])
    originals.append(original)
    allowed = os.sched_getaffinity(0)
    for pid in (0, original.pid):
        os.sched_setaffinity(pid, {min(allowed)})
    os.sched_setscheduler(original.pid, os.SCHED_IDLE, os.sched_param(0))  # it runs only while the test waits
    try:
        made, channel = original.make_deputy(lambda: os.kill(original.pid, signal.SIGUSR1))
        os.kill(original.pid, signal.SIGUSR1)
        assert made.pending == [signal.SIGUSR1]
        assert [entry.signo for entry in _signals(channel, 2)] == 2 * [signal.SIGUSR1]
        channel.close()
    finally:
        os.sched_setaffinity(0, allowed)


def test_the_channel_can_be_opened_again_and_again(originals: list[Original]) -> None:
    original = Original()
    originals.append(original)
    made, channel = original.make_deputy()
    channel.close()
    os.kill(original.pid, signal.SIGHUP)
    again = DeputyChannel.open(original.pid, Deputy.from_json(made.to_json()))
    assert [entry.signo for entry in _signals(again, 1)] == [signal.SIGHUP]
    again.close()


@pytest.mark.parametrize(("threads", "order", "status"), [(0, "exit", 7), (3, "exit", 0), (2, "die", -signal.SIGSEGV)])
def test_a_deputy_exits_as_commanded(originals: list[Original], threads: int, order: str, status: int) -> None:
    original = Original(threads)
    originals.append(original)
    _, channel = original.make_deputy()
    if order == "exit":
        channel.exit(status)
    else:
        channel.die(-status)
    assert original.process.wait(20) == status
    channel.close()


def test_an_order_for_a_deputy_that_has_just_been_killed_is_no_error(originals: list[Original]) -> None:
    original = Original()
    originals.append(original)
    _, channel = original.make_deputy()
    original.process.kill()
    assert original.process.wait(20) == -signal.SIGKILL
    channel.exit(0)
    channel.die(signal.SIGTERM)
    channel.stop(signal.SIGTSTP)
    assert (channel.receive(), channel.ended) == ([], True)
    channel.close()


def test_a_deputy_stops_and_continues(originals: list[Original]) -> None:
    original = Original()
    originals.append(original)
    _, channel = original.make_deputy()
    channel.stop(signal.SIGTSTP)
    change = os.waitid(os.P_PID, original.pid, os.WSTOPPED)
    assert change is not None
    assert (change.si_code, change.si_status) == (os.CLD_STOPPED, signal.SIGTSTP)
    os.kill(original.pid, signal.SIGCONT)
    assert [entry.signo for entry in _signals(channel, 1)] == [signal.SIGCONT]
    assert channel.ping(20.0)
    channel.close()


@pytest.mark.parametrize("is_continued", [True, False])
def test_a_stop_behind_an_unanswered_ping_yields_to_sigcont(originals: list[Original], is_continued: bool) -> None:
    original = Original()
    originals.append(original)
    _, channel = original.make_deputy()
    freezer = Freezer.create(original.pid, f"{run_name()}-{original.pid}-slow")
    freezer.freeze(20.0)  # as if it got no processor
    assert not channel.ping(0.01)
    channel.stop(signal.SIGTSTP)
    os.kill(original.pid, signal.SIGCONT if is_continued else signal.SIGWINCH)
    freezer.release()
    if is_continued:
        assert [channel.ping(20.0), channel.ping(20.0)] == [True, True]
    else:
        _wait_until(lambda: not channel.receive() and original.status("State").startswith("T"))
    channel.close()


def test_a_descriptor_reaches_a_stopped_deputy_that_has_unread_commands(originals: list[Original]) -> None:
    original = Original()
    originals.append(original)
    deputy, channel = original.make_deputy()
    os.kill(original.pid, signal.SIGSTOP)
    os.waitid(os.P_PID, original.pid, os.WSTOPPED)
    channel.stop(signal.SIGTSTP)
    assert not channel.ping(0.01)
    with open(__file__, "rb") as file:
        number = run_in_deputy(
            original.pid, deputy, lambda main: inject_descriptor(main, main.tid, deputy, file.fileno())
        )
    assert os.readlink(f"/proc/{original.pid}/fd/{number}") == __file__
    channel.close()


@pytest.mark.parametrize("thaw", [False, True])
@pytest.mark.parametrize("step", ["prepare", "pages", "channel", "rseq", "ready"])
def test_a_process_that_cannot_become_a_deputy_continues_unharmed(
    originals: list[Original], step: str, thaw: bool
) -> None:
    original = Original(2)
    originals.append(original)
    maps = Path(f"/proc/{original.pid}/maps").read_text()
    descriptors = sorted(os.listdir(f"/proc/{original.pid}/fd"))

    def fault(reached: str) -> None:
        if reached == step:
            raise OSError(24, "no descriptor left")

    freezer = Freezer.create(original.pid, f"{run_name()}-{original.pid}")
    freezer.freeze(20.0)
    with pytest.raises(DeputyCreationFailed):
        make_deputy(original.pid, freezer, thaw_on_failure=thaw, fault=fault)
    assert Path(f"/proc/{original.pid}/maps").read_text() == maps
    assert sorted(os.listdir(f"/proc/{original.pid}/fd")) == descriptors
    if not thaw:
        _wait_until(lambda: freezer.frozen)
        Freezer.from_json(freezer.to_json()).release()
    assert not os.path.exists(freezer.path)
    assert original.echoes()
    assert original.status("TracerPid") == "0"
    assert original.process.stdin is not None
    original.process.stdin.close()
    assert original.process.wait(20) == 0


def test_a_refused_ptrace_attach_leaves_the_process_frozen(
    originals: list[Original], monkeypatch: pytest.MonkeyPatch
) -> None:
    original = Original(2)
    originals.append(original)
    freezer = Freezer.create(original.pid, f"{run_name()}-{original.pid}")
    freezer.freeze(20.0)

    class Refusing(Tracee):
        def __init__(self, tid: int, *, die_with_us: bool = False) -> None:
            if tid != original.pid:
                raise PermissionError(1, "traced by somebody else")
            super().__init__(tid, die_with_us=die_with_us)

    with monkeypatch.context() as patched:
        patched.setattr("migrated.ptrace.seize.Tracee", Refusing)
        with pytest.raises(DeputyCreationFailed, match="somebody else"):
            make_deputy(original.pid, freezer)
    _wait_until(lambda: freezer.frozen)
    freezer.release()
    assert original.echoes()


def test_the_v1_freezer_is_used_without_cgroup_v2(originals: list[Original], monkeypatch: pytest.MonkeyPatch) -> None:
    old = [entry for entry in hierarchies() if not entry[1]]
    if not old:
        return
    monkeypatch.setattr("migrated.ptrace.freezer.hierarchies", lambda: old)
    original = Original(2)
    originals.append(original)

    def fault(reached: str) -> None:
        if reached == "ready":
            raise OSError(24, "no descriptor left")

    freezer = Freezer.create(original.pid, f"{run_name()}-{original.pid}")
    assert not freezer.is_v2
    freezer.freeze(20.0)
    with pytest.raises(DeputyCreationFailed):
        make_deputy(original.pid, freezer, fault=fault)
    _wait_until(lambda: freezer.frozen)
    freezer.release()
    assert original.echoes()
    _, channel = original.make_deputy()
    assert channel.ping(20.0)
    channel.exit(3)
    assert original.process.wait(20) == 3
    channel.close()


def test_a_process_killed_meanwhile_is_reported_as_gone(originals: list[Original]) -> None:
    original = Original(1)
    originals.append(original)
    freezer = Freezer.create(original.pid, f"{run_name()}-{original.pid}")
    freezer.freeze(20.0)

    def fault(reached: str) -> None:
        if reached == "rseq":
            os.kill(original.pid, signal.SIGKILL)

    with pytest.raises(ProcessGone):
        make_deputy(original.pid, freezer, fault=fault)
    # Tracer and parent are the same here, so the status may have gone to the tracer.
    original.process.wait(20)
    _wait_until(lambda: not os.path.exists(freezer.path))


def test_a_deputy_can_be_killed(originals: list[Original]) -> None:
    original = Original(2)
    originals.append(original)
    made, channel = original.make_deputy()
    original.process.kill()
    assert original.process.wait(20) == -signal.SIGKILL
    channel.close()
    with pytest.raises(ProcessGone):
        DeputyChannel.open(original.pid, made)


def test_a_kill_during_an_injected_call_is_noticed_although_the_exit_is_delayed(originals: list[Original]) -> None:
    originals.append(original := Original(2))
    made, channel = original.make_deputy()
    delay_exit(made)
    with pytest.raises(ProcessGone):
        run_in_deputy(made.pid, made, lambda deputy: deputy.call(Call.KILL, made.pid, signal.SIGKILL))
    assert os.waitpid(made.pid, os.WNOHANG) == (0, 0)
    _wait_until(lambda: channel.is_hung_up and original.status("Threads") == "2")
    allow_exit(made.pid)
    channel.close()
    assert not os.path.exists(f"/proc/{made.pid}")


def test_malformed_messages_are_dropped(originals: list[Original]) -> None:
    original = Original()
    originals.append(original)
    made, channel = original.make_deputy()
    pidfd = linux_calls.pidfd_open(original.pid)
    forger = socket.socket(fileno=raw_syscall(438, pidfd, made.deputy_fd, 0))
    os.close(pidfd)
    for message in (b"x", bytes(128), b"\xff" * 128, b"y" * 1000):
        forger.send(message)
    os.kill(original.pid, signal.SIGUSR2)
    assert [entry.signo for entry in _signals(channel, 1)] == [signal.SIGUSR2]
    assert channel.malformed == 4
    forger.close()
    channel.close()


def test_a_tree_is_frozen_as_one(originals: list[Original]) -> None:
    for _ in range(2):
        originals.append(Original())
    freezer = Freezer.create([o.pid for o in originals], f"{run_name()}-tree")
    freezer.freeze(20.0)
    assert freezer.frozen
    freezer.release()
    assert not os.path.exists(freezer.path)
