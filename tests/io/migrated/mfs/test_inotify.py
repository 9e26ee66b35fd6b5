"""A guest's inotify watches report changes made at home."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from migrated.mfs.server.inotify_log import (
    ATTRIB,
    CLOSE_WRITE,
    CREATE,
    DELETE,
    FETCH_MAX,
    IS_DIRECTORY,
    MODIFY,
    MOVED_TO,
)
from migrated.probe.inotify_marks import inotify_descriptors, read_marks
from migrated.resources.inotify.replay import EventReplayer
from tests.support.mfs_lab import AWAY, HOME, in_child, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]


class Watcher:
    """An inotify instance of the guest, and the replayer for its watches."""

    def __init__(self, path: Path, mask: int) -> None:
        self.fd = fs_syscalls.inotify_init(os.O_NONBLOCK)
        fs_syscalls.inotify_add_watch(self.fd, str(path), mask)
        assert inotify_descriptors(os.getpid()) == [self.fd]
        os.chdir(AWAY)
        self.teller = EventReplayer()
        self.teller.follow(read_marks(os.getpid(), self.fd))
        self.events()

    def events(self) -> list[tuple[int, bytes]]:
        self.teller.replay()
        fs_syscalls.set_fs_ids(0, 0)  # as the guest
        return [(mask, name) for _, mask, _, name in fs_syscalls.waiting_inotify_events(self.fd)]

    def hears(self, wanted: list[tuple[int, bytes]]) -> None:
        """Assert that exactly the events `wanted` arrive."""
        assert self.events() == wanted


def _in_mount(tmp_path: Path, work: Callable[[], None]) -> None:
    def inside() -> None:
        (HOME / "log").write_text("one\n")
        (HOME / "old").touch()
        (HOME / "old directory").mkdir()
        with mounted():
            in_child(work)

    in_lab(tmp_path, inside)


def test_a_file_that_home_appends_to(tmp_path: Path) -> None:
    def work() -> None:
        watcher = Watcher(AWAY / "log", MODIFY | ATTRIB | CLOSE_WRITE)
        before = (HOME / "log").stat()
        with (HOME / "log").open("a") as log:
            log.write("two\n")
        written = (HOME / "log").stat()
        watcher.hears([(MODIFY, b""), (CLOSE_WRITE, b"")])
        assert (AWAY / "log").read_text() == "one\ntwo\n"
        assert (HOME / "log").stat().st_mtime_ns == written.st_mtime_ns >= before.st_mtime_ns
        (HOME / "log").chmod(0o600)
        watcher.hears([(ATTRIB, b"")])

    _in_mount(tmp_path, work)


def test_names_that_come_and_go_at_home(tmp_path: Path) -> None:
    def work() -> None:
        watcher = Watcher(AWAY, CREATE | DELETE)
        (HOME / "new").write_text("new")
        (HOME / "new directory").mkdir()
        (HOME / "new link").symlink_to("new")
        watcher.hears([(CREATE, b"new"), (CREATE | IS_DIRECTORY, b"new directory"), (CREATE, b"new link")])
        assert (AWAY / "new").read_text() == "new"
        assert os.readlink(AWAY / "new link") == "new"
        (HOME / "old").unlink()
        (HOME / "old directory").rmdir()
        watcher.hears([(DELETE, b"old"), (DELETE | IS_DIRECTORY, b"old directory")])
        assert sorted(os.listdir(AWAY)) == sorted(os.listdir(HOME)) == ["log", "new", "new directory", "new link"]

    _in_mount(tmp_path, work)


def test_the_guests_own_changes_are_reported_once(tmp_path: Path) -> None:
    def work() -> None:
        watcher = Watcher(AWAY, CREATE | DELETE)
        (AWAY / "own").write_text("own")
        (AWAY / "old").unlink()
        watcher.hears([(CREATE, b"own"), (DELETE, b"old")])
        assert (HOME / "own").read_text() == "own"
        assert not (HOME / "old").exists()

    _in_mount(tmp_path, work)


def test_a_name_that_leads_to_another_file(tmp_path: Path) -> None:
    """As when a log is rotated, by a new file or by one that is renamed over it."""

    def work() -> None:
        assert (AWAY / "log").read_text() == "one\n"
        watcher = Watcher(AWAY, CREATE | MOVED_TO)
        (HOME / "log").rename(HOME / "log.1")
        (HOME / "log").write_text("new\n")
        watcher.hears([(MOVED_TO, b"log.1"), (CREATE, b"log")])
        assert (AWAY / "log").read_text() == "new\n"
        (HOME / "log.1").rename(HOME / "log")
        watcher.hears([(MOVED_TO, b"log")])
        assert (AWAY / "log").read_text() == "one\n"

    _in_mount(tmp_path, work)


def test_an_event_is_replayed_even_if_the_guest_has_already_opened_the_file(tmp_path: Path) -> None:
    def work() -> None:
        watcher = Watcher(AWAY, CREATE | DELETE)
        (HOME / "old").unlink()
        (HOME / "old").touch()
        with (AWAY / "old").open() as file:
            watcher.hears([(DELETE, b"old"), (CREATE, b"old")])
            assert os.fstat(file.fileno()).st_nlink == 1

    _in_mount(tmp_path, work)


def test_more_than_is_fetched_at_once(tmp_path: Path) -> None:
    def work() -> None:
        watcher = Watcher(AWAY, CREATE)
        names = [b"%0255d" % number for number in range(FETCH_MAX + 1)]
        for name in names:
            os.mknod(HOME / name.decode())
        assert watcher.events() + watcher.events() == [(CREATE, name) for name in names]

    _in_mount(tmp_path, work)
