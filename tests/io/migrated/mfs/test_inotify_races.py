"""Whatever happens between two steps of the replay, each event is either replayed or left in the deputy's queue."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from migrated.linux import fs_syscalls
from migrated.mfs.modes import ServerConfig
from migrated.mfs.server import inotify_log
from migrated.mfs.server.inode_table import NodeTable
from migrated.mfs.server.inotify_backlog import InotifyBacklog
from migrated.mfs.server.inotify_log import CREATE, DELETE, InotifyLog
from migrated.mfs.server.inotify_replay_ops import REPLAY_UID
from migrated.probe.inotify_marks import read_marks
from migrated.resources.inotify import replay
from tests.support.mfs_lab import AWAY, HOME, in_child, in_lab, mounted

pytestmark = [pytest.mark.root, pytest.mark.fuse]
DELETE_SELF, IGNORED = 0x400, 0x8000
REMOVAL = [(DELETE_SELF, b""), (IGNORED, b"")]


def watch(path: Path) -> int:
    fd = fs_syscalls.inotify_init(os.O_NONBLOCK)
    fs_syscalls.inotify_add_watch(fd, str(path), CREATE | DELETE | DELETE_SELF)
    return fd


def read(fd: int) -> list[tuple[int, bytes]]:
    return [(mask, name) for _, mask, _, name in fs_syscalls.waiting_inotify_events(fd)]


@pytest.mark.parametrize("step", ["_replay_batch", "_replay_event"])
def test_a_directory_is_removed_after_its_last_events_were_fetched(tmp_path: Path, step: str) -> None:
    events = [(CREATE, b"file"), (DELETE, b"file")]
    replayed = events if step == "_replay_event" else []

    def on_host() -> None:
        guests = watch(AWAY / "watched")
        os.chdir(AWAY)
        replayer = replay.EventReplayer()
        replayer.follow(read_marks(os.getpid(), guests))
        replayer.replay()
        usual = getattr(replayer, step)

        def after_removal(*arguments: object) -> None:
            fs_syscalls.set_fs_ids(0, 0)
            with contextlib.suppress(FileNotFoundError):
                (HOME / "watched").rmdir()
            assert not (AWAY / "watched").exists()
            fs_syscalls.set_fs_ids(REPLAY_UID, REPLAY_UID)
            usual(*arguments)

        fs_syscalls.set_fs_ids(0, 0)
        (HOME / "watched/file").touch()
        (HOME / "watched/file").unlink()
        setattr(replayer, step, after_removal)
        while not backlog.state.needs_recall:
            replayer.replay()
        assert read(guests) == replayed
        replayer.replay(unread_bytes=0)

    def work() -> None:
        nonlocal backlog
        (HOME / "watched").mkdir()
        deputys = watch(HOME / "watched")
        backlog = InotifyBacklog.take([os.getpid()])
        with mounted(options=ServerConfig(cache_s=0), old_events=backlog):
            in_child(on_host)
        assert not backlog.state.has_lost
        assert replayed + read(deputys) == events + REMOVAL

    backlog = InotifyBacklog()
    in_lab(tmp_path, work)


@contextlib.contextmanager
def log_of(directory: Path) -> Iterator[tuple[InotifyLog, NodeTable, int, int]]:
    """A log with a deputy that watches `directory`, its nodes, the directory's node id, and the deputy's instance."""
    directory.mkdir()
    deputys = watch(directory)
    os.chdir("/proc/self/fd")
    with contextlib.closing(NodeTable(os.open(directory.parent, os.O_PATH))) as nodes:
        log = InotifyLog(nodes)
        log.old = InotifyBacklog.take([os.getpid()])
        yield log, nodes, nodes.lookup(nodes.root, os.fsencode(directory.name))[0].id, deputys


def test_a_removal_just_before_the_queue_is_measured_stays_in_it(tmp_path: Path) -> None:
    def work() -> None:
        with log_of(tmp_path / "watched") as (log, nodes, node_id, deputys):
            log.watch(node_id, is_late=False)
            log.fetch(0)
            usual: Callable[[], None] = log.old.note

            def note() -> None:
                (tmp_path / "watched").rmdir()
                nodes.forget(node_id, 1)
                usual()

            log.old.note = note  # type: ignore[method-assign]
            assert log.fetch(0) == log.fetch(0) == []
            assert log.old.state.is_left_to_home
            assert read(deputys) == REMOVAL

    in_child(work)


def test_a_removal_that_the_host_has_reported_is_no_loss(tmp_path: Path) -> None:
    def work() -> None:
        with log_of(tmp_path / "watched") as (log, nodes, node_id, deputys):
            log.watch(node_id, is_late=False)
            log.fetch(0)
            (tmp_path / "watched").rmdir()
            log.forget(node_id)
            nodes.forget(node_id, 1)
            assert [log.fetch(0) for _ in range(3)] == [[]] * 3
            assert not log.old.state.needs_recall
            assert read(deputys) == []

    in_child(work)


def test_without_a_watch_of_its_own_the_server_leaves_all_events_to_home(tmp_path: Path) -> None:
    def no_instance() -> int:
        raise OSError(errno.EMFILE, "no instance")

    def work() -> None:
        with log_of(tmp_path / "watched") as (log, _, node_id, deputys):
            inotify_log.inotify_instance = no_instance  # type: ignore[assignment]
            (tmp_path / "watched/file").touch()
            with pytest.raises(OSError, match="no instance"):
                log.watch(node_id, is_late=False)
            assert log.fetch(0) == []
            assert log.old.state.is_left_to_home
            assert read(deputys) == [(CREATE, b"file")]

    in_child(work)
