"""FIFOs between a process away and others at home."""

from __future__ import annotations

import os

import pytest

from omlab.node import Node
from tests.e2e.conftest import PYTHON, migrate, read_line

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def test_a_fifo_connects_to_home_from_every_node(home: Node) -> None:
    script = f"mkfifo /tmp/asked /tmp/said; exec {PYTHON} /tmp/answers.py </tmp/asked >/tmp/said"
    asked_path, said_path = home.path_of("/tmp/asked"), home.path_of("/tmp/said")
    with home.popen(["bash", "-c", script], user="om", directory="/tmp") as process:
        home.wait_for(said_path.exists, "the FIFOs")
        with asked_path.open("wb", buffering=0) as asked, said_path.open("rb") as said:

            def tell(word: str) -> str:
                asked.write(word.encode() + b"\n")
                return said.readline().decode().rstrip("\n")

            assert said.readline() == b"ready\n"
            migrate(home, process, 2, "om")
            assert tell("check") == "ok"
            assert tell("child") == "started"
            migrate(home, process, "home", "om")
            assert tell("child-says hello") == "hello"
            migrate(home, process, 3, "om")
            assert tell("child-says again") == "again"
            assert tell("child-ends") == "4"
            migrate(home, process, "home", "om")
            assert tell("check") == "ok"
            asked.close()
            assert said.read() == b""
            assert process.wait() == 3


@pytest.mark.slow
def test_a_script_with_a_fifo_of_its_own_loses_nothing(home: Node) -> None:
    writer = "for n in $(seq 300); do echo $n; sleep 0.01; done >/tmp/between"
    script = f"mkfifo /tmp/between; ({writer}) & awk '{{sum += $1}} END {{print sum}}' </tmp/between; wait"
    with home.popen(["bash", "-c", script], user="om", directory="/tmp", stdout="pipe") as shell:
        home.wait_for(home.path_of("/tmp/between").exists, "the FIFO")
        for node in (2, "home", 3, "home"):
            migrate(home, shell, node, "om")
        assert read_line(shell) == "45150"
        assert shell.wait() == 0


def test_fifos_opened_while_away_connect_to_home_each_time(home: Node) -> None:
    loop = "while read word </tmp/questions; do echo got $word >/tmp/replies; done"
    script = f"mkfifo /tmp/questions /tmp/replies; read go; {loop}"
    questions, replies = home.path_of("/tmp/questions"), home.path_of("/tmp/replies")
    with home.popen(["bash", "-c", script], user="om", directory="/tmp", stdin="pipe") as shell:
        home.wait_for(replies.exists, "the FIFOs")
        migrate(home, shell, 2, "om")
        assert shell.stdin is not None
        shell.stdin.write(b"go\n")
        for turn in range(12):
            questions.write_text(f"{turn}\n")
            assert replies.read_text() == f"got {turn}\n"
        # One reader for all replies: the shell could otherwise write to one that is just closing.
        with questions.open("w", buffering=1) as several, open(os.open(replies, os.O_RDWR)) as answers:
            several.write("one\ntwo\nthree\n")  # the data stays in the FIFO between readers
            assert [answers.readline() for _ in range(3)] == ["got one\n", "got two\n", "got three\n"]
        migrate(home, shell, "home", "om")
        questions.write_text("home\n")
        assert replies.read_text() == "got home\n"
        shell.kill()
