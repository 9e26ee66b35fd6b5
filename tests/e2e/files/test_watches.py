"""Programs that watch files of their home while they are away."""

from __future__ import annotations

import contextlib
import os
import select
from collections.abc import Iterator

import pytest

from migrated.linux.syscalls import copy_descriptor
from migrated.probe.inotify_marks import inotify_descriptors
from omlab.node import Node
from omlab.process import NodeProcess
from tests.e2e.conftest import PYTHON, ask, migrate, read_line, start, tmp_on_disk

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
disk = tmp_on_disk("xfs", ("ext4", "xfs", "btrfs"))  # CRIU cannot dump a watch on overlayfs
OPEN, CREATE, DELETE, DELETE_SELF, MOVE_SELF, OVERFLOW, IGNORED = 0x20, 0x100, 0x200, 0x400, 0x800, 0x4000, 0x8000


def test_tail_follows_a_log_that_home_writes(home: Node) -> None:
    log = home.path_of("/tmp/followed.log")
    log.write_text("first\n")
    with home.popen(["tail", "-f", "/tmp/followed.log"], user="om", stdout="pipe") as tail:
        assert read_line(tail) == "first"
        home.wait_for(lambda: inotify_descriptors(tail.host_pid), "the inotify object of tail")
        for turn, node in enumerate((2, 3, "home", 2, "home")):
            migrate(home, tail, node, "om")
            for line in (f"first line at {turn}", f"second line at {turn}"):
                with log.open("a") as file:
                    file.write(f"{line}\n")
                assert read_line(tail) == line


def test_tail_follows_a_name_over_rotations(home: Node) -> None:
    log = home.path_of("/tmp/rotated.log")
    log.write_text("first\n")
    with home.popen(["tail", "-F", "/tmp/rotated.log"], user="om", stdout="pipe") as tail:
        assert read_line(tail) == "first"
        home.wait_for(lambda: inotify_descriptors(tail.host_pid), "the inotify object of tail")
        for turn, node in enumerate((2, 3, "home", 2, "home")):
            migrate(home, tail, node, "om")
            home.run(["sh", "-c", f"mv /tmp/rotated.log /tmp/rotated.old; echo rotated {turn} >/tmp/rotated.log"])
            assert read_line(tail) == f"rotated {turn}"
            with log.open("a") as file:
                file.write(f"more {turn}\n")
            assert read_line(tail) == f"more {turn}"


@pytest.fixture
def directory(home: Node) -> str:
    return home.run(["mktemp", "-d"], user="om").stdout.strip()


@contextlib.contextmanager
def watcher_of(home: Node, directory: str, mask: int) -> Iterator[NodeProcess]:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as watcher:
        assert ask(watcher, f"fd = libc.inotify_init(); libc.inotify_add_watch(fd, b'{directory}', {mask})") == "1"
        yield watcher


def refusal(home: Node, process: NodeProcess, to: int) -> str:
    done = home.run(["migrate", str(process.pid), str(to)], check=False)
    assert done.returncode != 0
    return done.stderr


def queued_at_home(watcher: NodeProcess) -> bool:
    (number,) = inotify_descriptors(watcher.host_pid)
    with open(copy_descriptor(watcher.host_pid, number), "rb") as instance:
        return bool(select.select([instance], [], [], 0)[0])


def test_a_watch_added_away_reports_the_events_of_later_moves(home: Node, directory: str) -> None:
    with watcher_of(home, directory, DELETE) as watcher:
        migrate(home, watcher, 2)
        assert (
            ask(watcher, f"os.mkdir('{directory}/new'); libc.inotify_add_watch(fd, b'{directory}/new', {CREATE})")
            == "2"
        )
        home.run(["touch", f"{directory}/new/file"])
        migrate(home, watcher, 3)
        assert ask(watcher, "events(fd, 1)") == str([(CREATE, "file")])


def test_events_that_only_the_host_has_keep_it_there_or_become_an_overflow(home: Node, directory: str) -> None:
    with watcher_of(home, directory, CREATE) as watcher:
        home.run(["touch", f"{directory}/file"])
        migrate(home, watcher, 2)
        assert ask(watcher, "len(select.select([fd], [], [], 30)[0])") == "1"
        assert "it has inotify events to read first" in refusal(home, watcher, 3)
        migrate(home, watcher, "home")
        assert ask(watcher, "events(fd, 1)") == str([(OVERFLOW, "")])


@pytest.mark.parametrize(
    ("command", "expected"), [("mv $0 $0.moved", [MOVE_SELF]), ("rmdir $0", [DELETE_SELF, IGNORED])]
)
def test_an_event_that_cannot_be_replayed_is_read_at_home(
    home: Node, directory: str, command: str, expected: list[int]
) -> None:
    with watcher_of(home, directory, CREATE | MOVE_SELF | DELETE_SELF) as watcher:
        migrate(home, watcher, 2)
        home.run(["sh", "-c", "touch $0/file; rm $0/file", directory])
        assert ask(watcher, "events(fd, 1)") == str([(CREATE, "file")])
        home.wait_for(lambda: not queued_at_home(watcher), "the deputy's copy of that event to be discarded")
        home.run(["sh", "-c", command, directory])
        assert ask(watcher, f"events(fd, {len(expected)})") == str([(mask, "") for mask in expected])


def test_a_file_that_is_removed_during_the_replay_of_its_events_causes_no_recall(home: Node, directory: str) -> None:
    with watcher_of(home, directory, CREATE) as watcher:
        migrate(home, watcher, 2)
        for name in map(str, range(10)):
            (file := home.path_of(f"{directory}/{name}")).touch()
            for _ in range(20):  # the host is still replaying these when the watcher has seen the file
                file.chmod(0o644)
                os.truncate(file, 1)
            assert ask(watcher, "events(fd, 1)") == str([(CREATE, name)])
            file.unlink()
        home.wait_for(lambda: not queued_at_home(watcher), "the deputy's copies of the events to be discarded")
        assert f"process.recalled pid={watcher.pid} " not in home.log()


def test_watches_that_a_host_cannot_serve_are_refused(home: Node, directory: str) -> None:
    with watcher_of(home, directory, OPEN) as watcher:
        assert "watches for files being opened or read" in refusal(home, watcher, 2)
    with watcher_of(home, directory, CREATE) as watcher:
        child = ask(watcher, "os.fork() or (select.select([], [], [], 60), os._exit(0))")
        ask(watcher, "os.dup(fd), os.close(fd)")  # at the same number in both, it would be left at home
        assert "it shares an inotify instance" in home.run(["migrate", child, "2"], check=False).stderr
        home.run(["kill", child])
