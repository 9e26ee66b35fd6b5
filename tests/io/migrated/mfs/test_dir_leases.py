"""Lookups answered from a directory lease are correct: one test for each way to be stale or to reveal too much."""

import errno
import fcntl
import mmap
import os
import signal
import struct
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import ENTRY_HEAD, OPEN_OUT
from migrated.mfs.protocol.invalidation_order import InvalidationOrder
from migrated.mfs.server.caching import attr_leases, dir_lease_grant
from migrated.mfs.server.caching.own_change import OwnChange
from tests.support.mfs_ends import Ends
from tests.support.mfs_lab import AWAY, HOME, USER, eventually, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
ENOUGH = 20
"""The number of lookups after which a small directory has a lease."""
TOLD = ("told", "other")
Run = Callable[..., None]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs a function in a lab whose home is a tmpfs on which all files count as settled."""
    monkeypatch.setattr(attr_leases, "SETTLED_NS", -1_000_000_000)

    def run(work: Callable[[], None]) -> None:
        def inside() -> None:
            fs_syscalls.mount("none", str(HOME), "tmpfs", 0, "mode=777")
            fill(HOME)
            work()

        in_lab(tmp_path, inside)

    return run


@pytest.fixture(params=[False, True], ids=["away", "/mfs"])
def for_everybody(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


def fill(directory: Path) -> None:
    for name in (*TOLD, *(f"file{number}" for number in range(ENOUGH))):
        (directory / name).write_text("old")


def busy(ends: Ends, user: int = 0) -> Ends:
    for number in range(ENOUGH):
        ends.look_up(f"file{number}", user)
    return ends


def ask_something_else(ends: Ends) -> None:
    assert ends.ask(Opcode.GETATTR, ends.top, bytes(16)).is_homes


def test_home_is_not_asked(run: Run) -> None:
    def work() -> None:
        with mounted(options=ServerConfig(ServerMode.BODY, cache_s=600.0)) as lab:
            for number in range(ENOUGH):
                (AWAY / f"file{number}").stat()
            os.kill(lab.server_pid, signal.SIGSTOP)
            assert (AWAY / "told").stat()[:2] == (HOME / "told").stat()[:2]
            assert not (AWAY / "new").exists()
            os.kill(lab.server_pid, signal.SIGCONT)
            assert (AWAY / "told").read_text() == "old"
            (HOME / "new").touch()
            eventually((AWAY / "new").exists, "a new file is not found")

    run(work)


def test_the_guest_sees_what_it_has_done(run: Run) -> None:
    def work() -> None:
        (HOME / "inner").mkdir()
        with mounted(options=ServerConfig(ServerMode.BODY, cache_s=600.0)):
            assert not any((AWAY / f"no{number}").exists() for number in range(ENOUGH))
            (AWAY / "made").touch()
            (AWAY / "directory").mkdir()
            (AWAY / "link").symlink_to("made")
            (AWAY / "second").hardlink_to(AWAY / "made")
            (AWAY / "inner/file").touch()
            (AWAY / "inner/file").rename(AWAY / "moved")
            for name in ("made", "directory", "link", "second", "moved"):
                with pytest.raises(FileExistsError):  # this makes the kernel look the name up again
                    os.mkfifo(AWAY / name)
                assert (AWAY / name).exists()

    run(work)


def test_polling_for_one_name_always_asks_home(run: Run, for_everybody: bool) -> None:
    def work() -> None:
        ends = Ends(HOME, for_everybody=for_everybody)
        assert all(ends.look_up("ready").is_homes for _ in range(ENOUGH))
        assert not [ends.look_up(f"no{number}") for number in range(ENOUGH)][-1].is_homes

    run(work)


def test_larger_directories_need_more_lookups_before_attributes_are_leased(run: Run) -> None:
    def work() -> None:
        for number in range(ENOUGH, 798):
            (HOME / f"file{number}").touch()
        ends = Ends(HOME)
        assert [ends.look_up(f"file{number}").is_homes for number in range(200)] == [True] * 100 + [False] * 100

    run(work)


CHANGES: dict[str, tuple[str, Callable[[], object], int | None]] = {
    "made": ("new", lambda: (HOME / "new").write_text("a"), 1),
    "moved in": ("new", lambda: (HOME / "other").rename(HOME / "new"), 3),
    "written": ("told", lambda: (HOME / "told").write_text("longer"), 6),
    "other rights": ("told", lambda: (HOME / "told").chmod(0o600), 3),
    "removed": ("told", (HOME / "told").unlink, None),
    "moved away": ("told", lambda: (HOME / "told").rename(HOME / "new"), None),
    "replaced": ("told", lambda: (HOME / "other").rename(HOME / "told"), 3),
}


@pytest.mark.parametrize("change", CHANGES)
def test_no_answer_overtakes_a_change(run: Run, for_everybody: bool, change: str) -> None:
    name, make, size = CHANGES[change]

    def work() -> None:
        ends = busy(Ends(HOME, for_everybody=for_everybody))
        make()
        ask_something_else(ends)
        answer = ends.look_up(name)
        assert answer.is_homes
        assert (None if answer.error else answer.size) == size
        assert not ends.look_up("never").is_homes

    run(work)


@pytest.mark.parametrize("by_the_guest_elsewhere", [False, True])
def test_shim_messages_wait_for_an_amendment(run: Run, by_the_guest_elsewhere: bool) -> None:
    def work() -> None:
        (HOME / "inner").mkdir()
        ends, order = busy(Ends(HOME)), InvalidationOrder()
        assert ends.session.watch is not None
        ends.session.watch.keep(order)
        inner = ends.look_up("inner").node
        (HOME / "new").touch()
        if by_the_guest_elsewhere:
            ends.session.watch.poll(OwnChange(Opcode.CREATE, inner, ((inner, b"new"),)))
        else:
            ends.session.watch.poll()
        order.server_pid = os.getpid()
        order.poll()
        assert order.behind
        ends.hear(ends.connection.late())
        assert ends.look_up("new").error == 0

    run(work)


def test_an_inotify_overflow_revokes_all_leases(run: Run, for_everybody: bool) -> None:
    def work() -> None:
        ends = busy(Ends(HOME, for_everybody=for_everybody))
        for number in range(int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) + 1):
            os.utime(HOME / f"file{number % 2}")
        (HOME / "new").touch()
        ask_something_else(ends)
        assert ends.look_up("new").error == 0

    run(work)


def test_a_lease_that_expires_at_home_is_revoked(run: Run, for_everybody: bool) -> None:
    def work() -> None:
        ends = busy(Ends(HOME, for_everybody=for_everybody))
        assert ends.session.dir_leases is not None
        known = len(ends.session.nodes)
        ends.hear(ends.session.dir_leases.table.take(time.monotonic() + 600.0))
        assert ends.line.is_lazy()
        assert ends.look_up("never").is_homes
        assert not ends.line.is_lazy()
        assert len(ends.session.nodes) == known - len(TOLD)

    run(work)


def test_a_lease_expires_while_home_is_silent(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def work() -> None:
        ends = busy(Ends(HOME))
        later = time.monotonic() + 300.0
        monkeypatch.setattr(time, "monotonic", lambda: later)
        assert ends.look_up("never").is_homes

    run(work)


@pytest.mark.parametrize(("believed_s", "in_all_s"), [(600.0, 600), (10.0, attr_leases.ATTR_LEASE_S)])
def test_the_lease_time_is_subtracted_from_the_cache_timeout(run: Run, believed_s: float, in_all_s: int) -> None:
    def work() -> None:
        answer = busy(Ends(HOME, believed_s=believed_s)).look_up("told")
        assert not answer.is_homes
        assert ENTRY_HEAD.unpack(answer.body)[2:4] == (in_all_s - believed_s / 2,) * 2

    run(work)


@pytest.mark.parametrize("is_leased", [True, False])
def test_only_a_reply_that_home_keeps_checking_waits_for_seconds(
    run: Run, monkeypatch: pytest.MonkeyPatch, is_leased: bool
) -> None:
    def work() -> None:
        now = time.monotonic()
        monkeypatch.setattr(time, "monotonic", lambda: now)
        monkeypatch.setattr(attr_leases, "MAX_ATTR_LEASES", 100 * is_leased)
        ends = busy(Ends(HOME, believed_s=1.0))
        assert not ends.look_up("other").is_homes
        now += 4.0
        assert ends.look_up("told").is_homes != is_leased
        assert not ends.look_up("never").is_homes

    run(work)


def test_a_change_through_a_mapping_is_found_by_the_attribute_lease(run: Run, for_everybody: bool) -> None:
    def work() -> None:
        ends = busy(Ends(HOME, for_everybody=for_everybody, believed_s=10.0))
        before = (HOME / "told").stat()

        def shows() -> bool:
            with open(HOME / "told", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
                mapped[0] = 0
            return (HOME / "told").stat().st_atime_ns != before.st_atime_ns

        eventually(shows, "the file's times")
        ends.hear(ends.session.attr_leases.poll(time.monotonic() + 10.0))
        assert ends.look_up("told").is_homes
        assert not ends.look_up("other").is_homes

    run(work)


def test_files_that_can_change_unnoticed_are_not_leased(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def work() -> None:
        (HOME / "directory").mkdir()
        (HOME / "directory/second").hardlink_to(HOME / "told")
        (HOME / "fresh").write_text("being written")
        monkeypatch.setattr(dir_lease_grant, "is_settled", lambda status: status.st_size != len("being written"))
        ends = busy(Ends(HOME))
        assert [name for name in ("directory", "fresh", *TOLD) if not ends.look_up(name).is_homes] == ["other"]

    run(work)


@pytest.mark.parametrize("way", ["listing", "another user", "another name"])
def test_the_kernel_gets_no_older_reply_for_a_file_that_it_knows(run: Run, way: str) -> None:
    def work() -> None:
        (HOME / "inner").mkdir()
        ends = busy(Ends(HOME))
        if way == "listing":
            handle = OPEN_OUT.unpack(ends.ask(Opcode.OPENDIR, ends.top, bytes(8)).body)[0]
            assert ends.ask(Opcode.READDIRPLUS, ends.top, struct.pack("=QQI20x", handle, 0, 1 << 16)).body
        elif way == "another user":
            ends.look_up("told", USER)
        else:
            (HOME / "inner/second").hardlink_to(HOME / "told")
            node = ends.ask(Opcode.LOOKUP, ends.look_up("inner").node, b"second\0").node
            ends.ask(Opcode.OPEN, node, struct.pack("=II", os.O_WRONLY, 0))
        assert ends.look_up("told").is_homes

    run(work)


@pytest.mark.parametrize("name", [".", "..", ".openmosix-sockets", "x" * 256, "TOLD", "tÖld", "gone (deleted)"])
def test_names_that_may_be_there_unlisted_are_asked_for(run: Run, name: str) -> None:
    def work() -> None:
        assert busy(Ends(HOME)).look_up(name).is_homes

    run(work)


@pytest.mark.parametrize("kind", ["/proc/sys", "case folded"])
def test_an_incomplete_listing_gives_no_lease(run: Run, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    def work() -> None:
        if kind == "case folded":  # few kernels are built with that
            monkeypatch.setattr(fcntl, "ioctl", lambda *_: struct.pack("=II", 0x40000000, 0))
        ends = Ends(HOME if kind == "case folded" else Path(kind))
        assert all(ends.look_up(f"no{number}").is_homes for number in range(ENOUGH))

    run(work)


def test_an_unreadable_directory_gets_no_lease(run: Run) -> None:
    def work() -> None:
        HOME.chmod(0o711)
        ends = busy(Ends(HOME, for_everybody=True), USER)
        assert ends.look_up("told", USER).is_homes
        assert ends.look_up("never", USER).is_homes

    run(work)


def test_a_lease_serves_only_its_user_and_only_while_permitted(run: Run) -> None:
    def work() -> None:
        HOME.chmod(0o755)
        ends = busy(Ends(HOME, for_everybody=True), USER)
        assert ends.look_up("never", USER + 1).is_homes
        assert not ends.look_up("never", USER).is_homes
        ask_something_else(ends)  # as root
        HOME.chmod(0o700)
        ask_something_else(ends)
        assert [ends.look_up(name, USER).error for name in ("other", "never")] == [errno.EACCES] * 2

    run(work)


def test_the_owners_directory_keeps_its_time_of_access(run: Run) -> None:
    def work() -> None:
        os.utime(HOME, (0, 0))
        assert not busy(Ends(HOME)).look_up("never").is_homes
        assert HOME.stat().st_atime == 0

    run(work)
