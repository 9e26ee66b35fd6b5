"""Programs that watch files of their home while they are away."""

from __future__ import annotations

import pytest

from migrated.probe.inotify_marks import inotify_descriptors
from omlab.node import Node
from tests.e2e.conftest import migrate, read_line

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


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
