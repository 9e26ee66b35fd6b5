"""Job control of an interactive shell whose job runs elsewhere: keys, stops, continuing, window size, end of input."""

import fcntl
import re
import struct
import termios
import time

import pytest

from omlab.node import Node
from tests.support.shell_screen import LIMIT_S, PROMPT, Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def state(node: Node, pid: int) -> str:
    return node.path_of(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]


def switches(node: Node, pid: int) -> int:
    """How often the process has been scheduled since it started."""
    return sum(map(int, re.findall(r"ctxt_switches:\t(\d+)", node.path_of(f"/proc/{pid}/status").read_text())))


@pytest.mark.parametrize("back", [False, True])
def test_keys_and_job_control(home: Node, screen: Screen, back: bool) -> None:
    pid = screen.job()
    home.run(["migrate", str(pid), "2"])
    if back:
        home.run(["migrate", str(pid), "home"])
    screen.type("check\n")
    screen.expect("ok\r\n")
    screen.type("\x1a")
    screen.expect("Stopped")
    screen.expect(PROMPT)
    screen.type("jobs -l\n")
    assert str(pid) in screen.expect("Stopped")
    screen.expect(PROMPT)
    screen.type("fg\n")
    screen.expect("answers.py")
    screen.type("check\n")
    screen.expect("ok\r\n")
    screen.type("\x1a")
    screen.expect("Stopped")
    screen.expect(PROMPT)
    screen.type("bg\n")
    screen.expect(PROMPT)
    home.wait_for(lambda: state(home, pid) == "T", "the stop of a background reader")
    # Bash does not report by itself a job that stops while `bg` is still running.
    screen.type("echo to the shell; jobs\n")
    assert screen.expect("Stopped").count("to the shell") == 2
    screen.expect(PROMPT)
    screen.type("fg\n")
    screen.expect("answers.py")
    screen.type("\x04")
    screen.expect(PROMPT)
    screen.type("echo status $?\n")
    screen.expect("status 3")


def test_an_interrupt_ends_the_job(home: Node, screen: Screen) -> None:
    pid = screen.job()
    home.run(["migrate", str(pid), "2"])
    screen.type("\x03")
    screen.expect("KeyboardInterrupt")
    screen.expect(PROMPT)
    screen.type("echo status $?\n")
    screen.expect("status 130")


def test_the_name_of_the_terminal_stays(home: Node, screen: Screen) -> None:
    pid = screen.job()
    screen.type("tty\n")
    name = re.findall(r"/dev/pts/\d+", screen.expect("/dev/pts/") + screen.expect("\n"))[0]
    home.run(["migrate", str(pid), "3"])
    for text in ("tty\n", "run tty\n"):
        screen.type(text)
        assert name in screen.expect("/dev/pts/") + screen.expect("\n")


def test_the_size_of_the_window_follows(home: Node, screen: Screen) -> None:
    pid = screen.job()
    home.run(["migrate", str(pid), "3"])
    fcntl.ioctl(screen.terminal, termios.TIOCSWINSZ, struct.pack("4H", 33, 111, 0, 0))
    deadline = time.monotonic() + LIMIT_S
    while True:
        screen.type("size\n")
        if "(111, 33)" in screen.expect(")"):
            return
        assert time.monotonic() < deadline, "the size did not follow"


@pytest.mark.parametrize("back", [False, True])
def test_a_job_of_several_processes(home: Node, screen: Screen, back: bool) -> None:
    screen.type("(/usr/bin/python3 /tmp/process_tree.py /tmp/tree-job; echo over)\n")
    screen.expect("ready")
    screen.type("?\n")
    pid = int(re.findall(r"(\d+)<", screen.expect("<"))[-1])
    shell = int(home.path_of(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[1])
    home.run(["migrate", str(shell), "2"])
    if back:
        home.run(["migrate", str(shell), "home"])
    tree = [int(word) for word in home.run(["pgrep", "-g", str(shell)]).stdout.split()]
    assert len(tree) == 4
    for way in ("fg", "bg"):
        screen.type("?\n")
        screen.expect(f"{pid}<")
        screen.type("\x1a")
        screen.expect("Stopped")
        screen.expect(PROMPT)
        # The shell waits only for its child.  A descendant that is not yet stopped would read the next input.
        home.wait_for(lambda: {state(home, each) for each in tree} == {"T"}, "the stop of all")
        before = switches(home, pid)
        screen.type(f"{way}\n")
        screen.expect("over )")
    home.wait_for(lambda: switches(home, pid) > before, "the background reader")
    home.wait_for(lambda: state(home, pid) == "T", "the stop of a background reader")
    if back:  # at home the kernel continues the processes in turn: those after a fast reader miss the stop it causes
        home.run(["bash", "-c", f"kill -TTIN -- -{shell}"])
    home.wait_for(lambda: {state(home, each) for each in tree} == {"T"}, "the stop of all")  # or fg continues none
    screen.type("fg\n")
    screen.expect("over )")
    screen.type("?\n")
    screen.expect(f"{pid}<")
    screen.type("\x03")
    screen.expect(PROMPT)
    home.wait_for(lambda: not home.path_of(f"/proc/{pid}").exists(), "the end of the job")


def test_a_pipeline_whose_programs_are_on_different_nodes(home: Node, screen: Screen) -> None:
    output = home.path_of("/tmp/piped")
    output.unlink(missing_ok=True)
    screen.type("/usr/bin/python3 /tmp/answers.py 2>/dev/null | /usr/bin/cat 2>&1 | /usr/bin/cat >/tmp/piped 2>&1\n")
    screen.type("identity\n")
    first = int(home.wait_for(lambda: re.findall(r"\((\d+),.*\)", output.read_text()), "its identity")[0])
    pipeline = [int(word) for word in home.run(["pgrep", "-g", str(first)]).stdout.split()]
    for pid, to in zip(pipeline, (2, 3, 2), strict=True):
        home.run(["migrate", str(pid), str(to)])

    def answers(count: int) -> None:
        screen.type("check\n")
        home.wait_for(lambda: output.read_text().count("ok\n") == count, "the answer")

    for turn, way in enumerate(("fg", "bg")):
        answers(turn + 1)
        screen.type("\x1a")
        screen.expect("Stopped")
        screen.expect(PROMPT)
        assert {state(home, pid) for pid in pipeline} == {"T"}
        screen.type(f"{way}\n")
        screen.expect("answers.py")
    screen.expect(PROMPT)  # bash names the job before it sends SIGCONT
    home.wait_for(lambda: {state(home, pid) for pid in pipeline} == {"T"}, "the stop of a background reader")
    screen.type("fg\n")
    screen.expect("answers.py")
    answers(3)
    screen.type("\x04")
    screen.expect(PROMPT)
    home.wait_for(lambda: not home.path_of(f"/proc/{pipeline[-1]}").exists(), "the end of the pipeline")


def test_a_program_that_leads_the_session_of_its_terminal(home: Node) -> None:
    made = Screen(home, "om")
    try:
        made.type("exec /usr/bin/python3 /tmp/answers.py\n")
        made.expect("ready")
        for to in (2, 3, "home"):
            home.run(["migrate", str(made.process.pid), str(to)])
            made.type("tty\n")
            made.expect("/dev/pts/")
            made.type("check\n")
            made.expect("ok\r\n")
        home.run(["migrate", str(made.process.pid), "2"])
        made.type("\x03")
        made.expect("KeyboardInterrupt")
        assert made.process.wait() in (1, -2)
    finally:
        made.close()


def test_an_interactive_shell_moves_with_its_job(home: Node, screen: Screen) -> None:
    pid = screen.job()
    shell = screen.process.pid
    home.run(["migrate", str(shell), "2"])
    screen.type("check\n")
    screen.expect("ok\r\n")
    screen.type("\x1a")
    screen.expect("Stopped")
    screen.expect(PROMPT)
    screen.type("/usr/bin/rev\n")
    screen.type("dlihc\n")
    screen.expect("\r\nchild\r\n")
    screen.type("\x03")
    screen.expect(PROMPT)
    screen.type("fg\n")
    screen.expect("answers.py")
    screen.type("check\n")
    screen.expect("ok\r\n")
    home.run(["migrate", str(shell), "home"])
    screen.type("\x1a")
    screen.expect("Stopped")
    screen.expect(PROMPT)
    home.wait_for(lambda: termios.tcgetattr(screen.terminal)[1] & termios.ONLCR, "the modes of home's terminal")
    screen.type("fg\n")
    screen.expect("answers.py")
    screen.type("check\n")
    screen.expect("ok")
    home.wait_for(lambda: state(home, pid) == "S", "a program that waits for the next word")
