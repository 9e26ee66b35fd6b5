"""An aborted restore in place leaves the deputy as it was, so that the next one works."""

# ruff: noqa: F811 - the fixture is imported

import asyncio
import contextlib
import errno
import fcntl
import itertools
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from migrated.core.errors import InPlaceRestoreFailed
from migrated.core.file_locks import OFD_SETLK, POSIX, TO_THE_END, WRITE, FileLock, to_kernel
from migrated.core.x86 import Call
from migrated.deputy import fanotify
from migrated.deputy.channel import DeputyChannel
from migrated.deputy.create import Deputy
from migrated.deputy.file_locks import read_file_locks
from migrated.deputy.renice import SettingsWatch
from migrated.deputy.taken_locks import TakenLock
from migrated.inplace.restore_process import InPlaceRestore
from migrated.probe.maps import read_mappings, read_status
from migrated.ptrace.process_state import BodyState
from migrated.ptrace.tracee import InjectedCallFailed, Tracee
from tests.io.migrated.inplace.test_restore import Pages, Pair, pairs  # noqa: F401

pytestmark = pytest.mark.root


def seen(pid: int) -> dict[str, object]:
    """What others can see of a deputy, or depend on."""
    top = Path(f"/proc/{pid}")
    return {
        "descriptors": {one.name: str(one.readlink()) for one in (top / "fd").iterdir()},
        "open files": {one.name: sorted(one.read_text().splitlines()) for one in (top / "fdinfo").iterdir()},
        "threads": sorted(os.listdir(top / "task")),
        "directory": (top / "cwd").readlink(),
        "files": {one.name for one in read_mappings(pid) if one.is_file},
        "tracer": read_status(pid)["TracerPid"],
        **{name: (top / name).read_text() for name in ("limits", "comm", "cmdline")},
    }


def forwarded(deputy: Deputy) -> list[int]:
    with contextlib.closing(DeputyChannel.open(deputy.pid, deputy)) as channel:
        assert channel.ping(20.0)
        assert channel.ping(20.0)
        return [one.signo for one in channel.receive()]


def relays_of(pid: int) -> dict[str, int]:
    links = {str(one.readlink()): int(one.name) for one in Path(f"/proc/{pid}/fd").iterdir()}
    return {link: fd for link, fd in links.items() if link.startswith(("pipe:", "socket:"))}


def up_to_the_last_step(restore: InPlaceRestore, pages: Pages = ()) -> None:
    assert restore.plan() == []
    restore.begin()
    for address, data in pages:
        restore.write_pages(address, data)
    restore.restore()
    restore.complete()
    restore.take_locks()
    restore.restore_rights()


def come_home(restore: InPlaceRestore, pages: Pages) -> None:
    up_to_the_last_step(restore, pages)
    restore.end_deputy()
    restore.detach()


@contextlib.contextmanager
def failing_call(number: int) -> Iterator[list[Call]]:
    """The injected call with this number fails.  Yields the calls so far."""
    calls, real = [], Tracee.call

    def call(tracee: Tracee, which: Call, *arguments: int) -> int:
        calls.append(which)
        if len(calls) == number:
            raise InjectedCallFailed(errno.ENOMEM, "as planned")
        return real(tracee, which, *arguments)

    with mock.patch.object(Tracee, "call", call):
        yield calls


def test_an_abort_at_any_call_leaves_no_trace(pairs: list[Pair], tmp_path: Path, caplog: pytest.LogCaptureFixture):
    """The body has given a pipe another number, as every spawned worker does, and has a pending signal."""
    pairs.append(pair := Pair(alone=False))
    deputy = pair.make_deputy()
    pair.tell(f"mutate({str(tmp_path)!r}), os.dup2(hold, 60), os.close(hold), os.set_blocking(60, False)")
    pair.tell("os.eventfd(3), os.set_inheritable(1, False), facts()")
    expected, before, relays = pair.tell("facts()"), seen(pair.pid), relays_of(pair.pid)
    state, pages = pair.capture()
    for number in itertools.count(1):
        restore = InPlaceRestore(pair.pid, deputy, state, relays)
        os.kill(pair.pid, signal.SIGRTMIN)
        with failing_call(number) as calls, contextlib.suppress(InPlaceRestoreFailed):
            up_to_the_last_step(restore)
        restore.abort()
        assert (seen(pair.pid), forwarded(deputy)) == (before, [signal.SIGRTMIN]), calls
        assert [vars(one).get("why") for one in caplog.records] == [], calls[-5:]
        if len(calls) < number:
            break
    assert {Call.DUP3, Call.RECVMSG, Call.RT_SIGQUEUEINFO, Call.PRLIMIT64} <= set(calls)
    come_home(InPlaceRestore(pair.pid, deputy, state, relays), pages)
    assert pair.tell("facts()") == expected


def test_an_abort_puts_back_watches_and_offsets(pairs: list[Pair], tmp_path: Path) -> None:
    """The process is its own body: it is captured first, and changed afterwards."""
    pairs.append(pair := Pair(alone=True))
    pair.tell(f"os.dup2(os.open({str(tmp_path / 'file')!r}, os.O_RDWR | os.O_CREAT), 50), os.write(50, b'abc')")
    pair.tell("areas.update(set=(poll := __import__('select').epoll())), os.dup2(hold, 60), poll.register(60)")
    state, pages = pair.capture()
    pair.tell("poll.unregister(60), os.dup2(60, 61), os.close(60), poll.register(61), os.lseek(50, 1, 0)")
    deputy = pair.make_deputy()
    before, relays = seen(pair.pid), relays_of(pair.pid)
    up_to_the_last_step(restore := InPlaceRestore(pair.pid, deputy, state, relays))
    restore.abort()
    assert seen(pair.pid) == before
    come_home(InPlaceRestore(pair.pid, deputy, state, relays), pages)
    assert pair.tell("poll.unregister(60), os.lseek(50, 0, 1)") == "(None, 3)"


def test_an_abort_ends_new_threads_and_gives_locks_back(pairs: list[Pair], tmp_path: Path) -> None:
    pairs.append(pair := Pair(alone=False))
    deputy = pair.make_deputy()
    with (tmp_path / "file").open("w") as served:
        pair.tell(f"start_threads(2), os.dup2(os.open({served.name!r}, os.O_WRONLY), 50)")
        fcntl.fcntl(served, OFD_SETLK, to_kernel(WRITE, 0, TO_THE_END))
        taken = TakenLock(FileLock(pair.pid, 50, POSIX, WRITE, 0, TO_THE_END), served.fileno(), 0, 0)
        before, (state, _) = seen(pair.pid), pair.capture()
        up_to_the_last_step(restore := InPlaceRestore(pair.pid, deputy, state, locks=[taken]))
        restore.abort()
        assert seen(pair.pid) == before
        assert [(one.start, one.end) for one in read_file_locks(os.getpid()) if one.fd == taken.fd] == [(0, TO_THE_END)]


def test_a_deputy_that_has_dropped_root_does_not_get_its_closed_files_back(pairs: list[Pair]) -> None:
    pairs.append(pair := Pair(alone=False))
    deputy, spare = pair.make_deputy(), pair.tell("spare")
    pair.tell("os.close(spare), os.chdir('/usr'), os.setresuid(1000, 1000, 1000)")
    state, pages = pair.capture()
    up_to_the_last_step(restore := InPlaceRestore(pair.pid, deputy, state))
    restore.abort()
    assert spare not in os.listdir(f"/proc/{pair.pid}/fd")
    assert os.readlink(f"/proc/{pair.pid}/cwd") == "/usr"
    come_home(InPlaceRestore(pair.pid, deputy, state), pages)
    assert pair.tell("os.getresuid()") == "(1000, 1000, 1000)"


def test_the_settings_of_an_aborted_restore_are_not_sent_to_the_body(pairs: list[Pair]) -> None:
    pairs.append(pair := Pair(alone=False))
    deputy = pair.make_deputy()
    pair.tell("os.nice(1), resource.setrlimit(resource.RLIMIT_NOFILE, (99, resource.getrlimit(7)[1]))")
    (state, _), watch = pair.capture(), SettingsWatch(lambda: [pair.pid])
    up_to_the_last_step(restore := InPlaceRestore(pair.pid, deputy, state))
    assert watch.changes() == {}
    restore.abort()
    assert forwarded(deputy) == []
    assert watch.changes() == {}


def with_new_file(pair: Pair, path: Path) -> tuple[Deputy, BodyState, Pages]:
    path.touch()
    deputy = pair.make_deputy()
    pair.tell(f"os.dup2(fd := os.open({str(path)!r}, os.O_RDONLY), 50), os.close(fd)")
    return deputy, *pair.capture()


def test_a_return_does_not_wait_for_a_lease(pairs: list[Pair], tmp_path: Path) -> None:
    pairs.append(pair := Pair(alone=False))
    deputy, state, pages = with_new_file(pair, path := tmp_path / "leased")
    with path.open() as holder:
        fcntl.fcntl(holder, fcntl.F_SETSIG, signal.SIGURG)  # which is ignored
        fcntl.fcntl(holder, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        restore = InPlaceRestore(pair.pid, deputy, state, file_server=os.getpid())
        with pytest.raises(InPlaceRestoreFailed, match="another process has a lease"):
            up_to_the_last_step(restore)
        restore.abort()
        assert fcntl.fcntl(holder, fcntl.F_GETLEASE) == fcntl.F_RDLCK, "it has been asked to give way"
    come_home(InPlaceRestore(pair.pid, deputy, state), pages)
    assert pair.tell("os.get_blocking(50)") == "True"


def test_a_return_does_not_wait_for_a_fifo_in_the_place_of_a_file(pairs: list[Pair], tmp_path: Path) -> None:
    pairs.append(pair := Pair(alone=False))
    deputy, state, _ = with_new_file(pair, path := tmp_path / "replaced")
    path.rename(tmp_path / "old")
    os.mkfifo(path)
    next(one for one in state.files if one.fd == 50).is_served = True
    with pytest.raises(InPlaceRestoreFailed, match="has just been replaced"):
        up_to_the_last_step(restore := InPlaceRestore(pair.pid, deputy, state))
    restore.abort()
    assert forwarded(deputy) == []


def test_a_call_that_outlasts_its_timeout_is_undone_when_it_ends(pairs: list[Pair], tmp_path: Path) -> None:
    """The open waits for a fanotify group that does not answer, like that of a virus scanner."""
    pairs.append(pair := Pair(alone=False))
    deputy, state, pages = with_new_file(pair, path := tmp_path / "scanned")
    before, real = seen(pair.pid), Tracee.call

    def impatient(tracee: Tracee, which: Call, *arguments: int) -> int:
        with pytest.MonkeyPatch.context() as patch:
            if which is Call.OPEN:
                patch.setattr("migrated.ptrace.tracee.CALL_TIMEOUT_S", 1.0)
            return real(tracee, which, *arguments)

    async def abort() -> None:
        with contextlib.closing(fanotify.FanotifyGroup()) as scanner, path.open() as file:
            scanner.mark(file.fileno(), fanotify.OPEN_PERM)
            with mock.patch.object(Tracee, "call", impatient), pytest.raises(InPlaceRestoreFailed, match="not stop"):
                up_to_the_last_step(restore := InPlaceRestore(pair.pid, deputy, state))
            restore.abort()
        async with asyncio.timeout(30):
            while restore.threads:
                assert InPlaceRestore(pair.pid, deputy, state).plan()
                await asyncio.sleep(0.05)

    asyncio.run(abort())
    assert seen(pair.pid) == before
    come_home(InPlaceRestore(pair.pid, deputy, state), pages)
    assert pair.tell("os.read(50, 1)") == "b''"
