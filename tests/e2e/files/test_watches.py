"""A process that watches files stays at home, and gets each event once."""

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, migrate, start

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
CREATE, IGNORED = 0x100, 0x8000


def refusal(home: Node, pid: int | str) -> str:
    done = home.run(["migrate", str(pid), "2"], check=False)
    assert done.returncode != 0
    return done.stderr


def test_a_process_is_away_only_while_it_watches_nothing(home: Node) -> None:
    directory = home.run(["mktemp", "-d"], user="om").stdout.strip()
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as watcher:
        ask(watcher, "fd = libc.inotify_init(); 0")
        migrate(home, watcher, 2)
        assert ask(watcher, f"libc.inotify_add_watch(fd, b'{directory}', {CREATE})") == "1"
        home.run(["touch", f"{directory}/file"])
        assert "watches files for changes" in refusal(home, watcher.pid)
        assert ask(watcher, "libc.inotify_rm_watch(fd, 1)") == "0"
        assert "it has inotify events to read first" in refusal(home, watcher.pid)
        assert ask(watcher, "events(fd, 2)") == str([(CREATE, "file"), (IGNORED, "")])
        migrate(home, watcher, 2)


def test_an_instance_that_another_process_shares_is_refused(home: Node) -> None:
    with start(home, PYTHON, "/tmp/evaluator.py", user="om") as watcher:
        child = ask(watcher, "fd = libc.inotify_init(); os.fork() or (select.select([], [], [], 60), os._exit(0))")
        ask(watcher, "os.dup(fd), os.close(fd)")  # at the same number in both, it would be left at home
        assert "it shares an inotify instance" in refusal(home, child)
        home.run(["kill", child])
