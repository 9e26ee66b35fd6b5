"""Job control of an interactive shell whose job runs elsewhere: keys, stops, continuing, window size, end of input."""

from __future__ import annotations

import fcntl
import os
import re
import select
import struct
import termios
import time
from collections.abc import Iterator

import pytest

from omlab.node import Node
from omlab.process import TERMINAL, NodeProcess

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

_PROMPT = "PROMPT> "
_LIMIT_S = 60.0


class Screen:
    """An interactive bash on a terminal of the node; what it printed so far is `text`."""

    def __init__(self, node: Node, user: str) -> None:
        self.node = node
        self.process: NodeProcess = node.popen(
            ["bash", "--norc", "--noprofile", "-i"],
            user=user,
            environment={"PS1": _PROMPT, "TERM": "dumb", "HISTFILE": "/dev/null"},
            stdin=TERMINAL,
            stdout=TERMINAL,
            stderr=TERMINAL,
            directory="/tmp",
        )
        assert self.process.terminal is not None
        self.terminal = self.process.terminal
        self.text = ""
        self.expect(_PROMPT)
        # Else the kernel throws away what waits in the terminal once it has sent the signal of a key: also what a fast
        # shell has said by then.
        self.type("stty noflsh\n")
        self.expect(_PROMPT)

    def type(self, keys: str) -> None:
        os.write(self.terminal, keys.encode())

    def expect(self, pattern: str) -> str:
        """Read until `pattern` (a literal) has appeared after what was expected before; returns all up to it."""
        deadline = time.monotonic() + _LIMIT_S
        while (found := self.text.find(pattern)) < 0:
            remaining = deadline - time.monotonic()
            if remaining <= 0 or not select.select([self.terminal], [], [], remaining)[0]:
                pytest.fail(f"no {pattern!r} on the screen:\n{self.text}")
            self.text += os.read(self.terminal, 4096).decode(errors="replace")
        end = found + len(pattern)
        before, self.text = self.text[:end], self.text[end:]
        return before

    def job(self) -> int:
        """Start the answering program in the foreground and return its PID."""
        self.type("/usr/bin/python3 /tmp/answers.py\n")
        self.expect("ready")
        self.type("identity\n")
        return int(re.findall(r"\((\d+),", self.expect(")"))[-1])

    def close(self) -> None:
        self.process.kill()
        self.process.close()


@pytest.fixture
def screen(home: Node) -> Iterator[Screen]:
    made = Screen(home, "om")
    yield made
    made.close()


def state(node: Node, pid: int) -> str:
    return node.path_of(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]


def switches(node: Node, pid: int) -> int:
    """How often the process has run since it began."""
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
    screen.expect(_PROMPT)
    screen.type("jobs -l\n")
    assert str(pid) in screen.expect("Stopped")
    screen.expect(_PROMPT)
    screen.type("fg\n")
    screen.expect("answers.py")
    screen.type("check\n")
    screen.expect("ok\r\n")
    screen.type("\x1a")
    screen.expect("Stopped")
    screen.expect(_PROMPT)
    screen.type("bg\n")
    screen.expect(_PROMPT)
    home.wait_for(lambda: state(home, pid) == "T", "the stop of a background reader")
    # Bash does not say by itself that a job has stopped that does so while its `bg` is still at work.
    screen.type("echo to the shell; jobs\n")
    assert screen.expect("Stopped").count("to the shell") == 2
    screen.expect(_PROMPT)
    screen.type("fg\n")
    screen.expect("answers.py")
    screen.type("\x04")
    screen.expect(_PROMPT)
    screen.type("echo status $?\n")
    screen.expect("status 3")


def test_an_interrupt_ends_the_job(home: Node, screen: Screen) -> None:
    pid = screen.job()
    home.run(["migrate", str(pid), "2"])
    screen.type("\x03")
    screen.expect("KeyboardInterrupt")
    screen.expect(_PROMPT)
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
    deadline = time.monotonic() + _LIMIT_S
    while True:
        screen.type("size\n")
        if "(111, 33)" in screen.expect(")"):
            return
        assert time.monotonic() < deadline, "the size did not follow"


@pytest.mark.parametrize("back", [False, True])
def test_a_job_of_several_processes(home: Node, screen: Screen, back: bool) -> None:
    screen.type("(/usr/bin/python3 /tmp/family.py /tmp/family-job; echo over)\n")
    screen.expect("ready")
    screen.type("?\n")
    pid = int(re.findall(r"(\d+)<", screen.expect("<"))[-1])
    shell = int(home.path_of(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[1])
    home.run(["migrate", str(shell), "2"])
    if back:
        home.run(["migrate", str(shell), "home"])
    family = [int(word) for word in home.run(["pgrep", "-g", str(shell)]).stdout.split()]
    assert len(family) == 4
    for way in ("fg", "bg"):
        screen.type("?\n")
        screen.expect(f"{pid}<")
        screen.type("\x1a")
        screen.expect("Stopped")
        screen.expect(_PROMPT)
        # The shell waits for its child alone.  Who still reads, before the signal stops him, would get the next words.
        home.wait_for(lambda: {state(home, each) for each in family} == {"T"}, "the stop of all")
        before = switches(home, pid)
        screen.type(f"{way}\n")
        screen.expect("over )")
    # At home the kernel continues one after the other: those after a quick reader miss its stop.
    stopped = [pid] if back else family
    home.wait_for(lambda: switches(home, pid) > before, "the background reader")
    home.wait_for(lambda: {state(home, each) for each in stopped} == {"T"}, "the stop of a background reader")
    screen.type("fg\n")
    screen.expect("over )")
    screen.type("?\n")
    screen.expect(f"{pid}<")
    screen.type("\x03")
    screen.expect(_PROMPT)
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
        screen.expect(_PROMPT)
        assert {state(home, pid) for pid in pipeline} == {"T"}
        screen.type(f"{way}\n")
        screen.expect("answers.py")
    home.wait_for(lambda: {state(home, pid) for pid in pipeline} == {"T"}, "the stop of a background reader")
    screen.type("fg\n")
    screen.expect("answers.py")
    answers(3)
    screen.type("\x04")
    screen.expect(_PROMPT)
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
    screen.expect(_PROMPT)
    screen.type("/usr/bin/rev\n")
    screen.type("dlihc\n")
    screen.expect("\r\nchild\r\n")
    screen.type("\x03")
    screen.expect(_PROMPT)
    screen.type("fg\n")
    screen.expect("answers.py")
    screen.type("check\n")
    screen.expect("ok\r\n")
    home.run(["migrate", str(shell), "home"])
    screen.type("\x1a")
    screen.expect("Stopped")
    screen.expect(_PROMPT)
    home.wait_for(lambda: termios.tcgetattr(screen.terminal)[1] & termios.ONLCR, "the modes of home's terminal")
    screen.type("fg\n")
    screen.expect("answers.py")
    screen.type("check\n")
    screen.expect("ok")
    home.wait_for(lambda: state(home, pid) == "S", "a program that waits for the next word")


def deaf_job(screen: Screen, rest_of_line: str = "") -> int:
    """Start one that reads nothing, says when keys have come to it and ends at SIGUSR1; it is away."""
    screen.type(f"/usr/bin/python3 /tmp/deaf.py {rest_of_line}\n")
    return sent_away(screen)


def sent_away(screen: Screen) -> int:
    """The job that says that it is ready."""
    pid = int(re.findall(r"(\d+) is ready", screen.expect(" is ready"))[-1])
    screen.node.run(["migrate", str(pid), "2"])
    return pid


@pytest.mark.parametrize("goes_on", [False, True])
def test_what_is_typed_ahead_is_for_the_shell(home: Node, screen: Screen, goes_on: bool) -> None:
    pid = deaf_job(screen)
    screen.type("echo $((6 * 7))\necho $((7 *")
    screen.expect("keys have come")
    if goes_on:
        home.run(["migrate", str(pid), "3"])
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    screen.expect("42\r\n")
    screen.type(" 8))\n")
    screen.expect("56\r\n")


def test_ctrl_c_takes_back_what_was_typed_ahead(screen: Screen) -> None:
    screen.type("stty -noflsh\n")
    deaf_job(screen)
    screen.type("word=regretted\n")
    screen.expect("keys have come")
    screen.type("\x03")
    screen.expect(_PROMPT)
    screen.type('echo "<$word>" $((6 * 7))\n')
    assert screen.expect(" 42").endswith("<> 42")


def test_keys_wait_for_a_pager_that_is_busy(home: Node, screen: Screen) -> None:
    pid = deaf_job(screen, "| bash -c 'exec 3</dev/tty; read; read -u 3 key; echo pager has $key'")
    screen.type("q\n")
    home.run(["migrate", str(pid), "3"])  # far longer than keys lie
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    assert "keys have come" not in screen.expect("pager has q")


def script_away(screen: Screen, script: str, ending: str = "") -> int:
    """A shell that runs `script` away once it has got SIGUSR1."""
    wait = 'trap go=1 USR1; echo $$ is" "ready; until [ $go ]; do sleep 0.05; done'
    screen.type(f"sh -c '{wait}; {script}' {ending}\n")
    return sent_away(screen)


@pytest.mark.parametrize("then", [3, "home"])
def test_lines_and_their_ends_typed_ahead_stay_apart(home: Node, screen: Screen, then: int | str) -> None:
    pid = script_away(screen, "echo $(head -n 1)-$(wc -l)-$(wc -l)-")
    screen.type("first\na\n\x04b\nc\n\x04")
    home.run(["bash", "-c", f"migrate {pid} {then} && kill -USR1 {pid}"])
    screen.expect("first-1-2-")


def test_what_was_typed_before_a_password_is_no_part_of_it(home: Node, screen: Screen) -> None:
    pid = script_away(screen, '/usr/bin/python3 -c "import getpass; print([getpass.getpass()])"')
    screen.type("too\nearly\nand half")
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    screen.expect("Password:")
    screen.type("secret\n")
    assert screen.expect("']").endswith("['secret']")


def test_a_special_key_that_is_changed_away(home: Node, screen: Screen) -> None:
    pid = script_away(screen, "stty erase @; echo set $?; read word; echo $word.")
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    screen.expect("set 0")
    screen.type("rigx@ht\n")
    screen.expect("right.")


def test_who_left_in_the_background_finds_modes_and_size_of_the_foreground(home: Node, screen: Screen) -> None:
    pid = script_away(screen, "echo $(wc -l) in $(stty size)", "&")
    screen.type(f"stty rows 17 cols 171; kill -USR1 {pid}; wait %1; fg\n")
    screen.expect("Stopped")
    home.wait_for(lambda: termios.tcgetattr(screen.terminal)[3] & termios.ICANON, "the job's modes")
    screen.type("a\n\x04")
    screen.expect("1 in 17 171")


@pytest.mark.parametrize("command", ["kill %1", "kill -9 %1", "kill -HUP $$"])
def test_job_control_reaches_a_child_born_away(home: Node, screen: Screen, command: str) -> None:
    pid = script_away(screen, 'sed -u "s/^/heard /"; true')
    home.run(["bash", "-c", f"kill -USR1 {pid}"])
    for word in ("one", "two"):
        screen.type(f"{word}\n")
        screen.expect(f"heard {word}")
        screen.type("\x1a")
        screen.expect("Stopped")
        screen.expect(_PROMPT)
        screen.type("fg\n" if word == "one" else f"{command}\n")
    home.wait_for(lambda: not home.path_of(f"/run/openmosix/away/{pid}").exists(), "the end of all of the job")
