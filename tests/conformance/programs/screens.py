"""Interactive programs, moved while in use.  This process stays at home, types, and reads the screen."""

import contextlib
import fcntl
import os
import pty
import select
import struct
import subprocess
import termios
from collections.abc import Iterator
from pathlib import Path

from steps import equal, eventually, main, row, say, turns

_PROMPT = "PROMPT>"
_ENVIRONMENT = {"PATH": "/usr/bin:/bin", "TERM": "vt100", "PS1": _PROMPT, "HISTFILE": "", "SHELL": "/bin/sh"}
_ANSWERING = 'echo $$ >pid; while read -r line; do echo "heard $line at $(stty size)"; done; exit 3\n'


class Screen:
    """An interactive bash on a terminal of 24 lines and 80 columns."""

    def __init__(self) -> None:
        shell, self._master = pty.fork()
        if shell == 0:
            os.execve("/bin/bash", ["bash", "--norc", "-i"], _ENVIRONMENT | {"HOME": os.getcwd()})
        self._text = ""
        self.resize(24)
        self.expect(_PROMPT)
        self.type("stty noflsh\n", _PROMPT)  # else Ctrl-Z may discard the shell's output

    def start(self, script: str, command: str = "sh job") -> int:
        """Run the script.  Its process writes its PID to `pid` and is the one to be moved."""
        Path("job").write_text(script)
        self.type(f"{command}\n")
        return _announce()

    def resize(self, lines: int) -> None:
        fcntl.ioctl(self._master, termios.TIOCSWINSZ, struct.pack("4H", lines, 80, 0, 0))

    def type(self, keys: str, *answers: str) -> None:
        os.write(self._master, keys.encode())
        for answer in answers:
            self.expect(answer)

    def expect(self, text: str) -> None:
        while text not in self._text:
            if not select.select([self._master], [], [], 20)[0]:
                raise AssertionError(f"no {text!r} on the screen, but {self._text[-150:]!r}")
            self._text += os.read(self._master, 4096).decode(errors="replace")
        self._text = self._text.partition(text)[2]

    def end(self, keys: str, status: int) -> None:
        self.type(keys, _PROMPT)
        self.type("echo status $?.\n", f"status {status}.")


def _announce() -> int:
    eventually(lambda: Path("pid").exists() and Path("pid").read_text().endswith("\n"), "the job begins")
    pid = int(Path("pid").read_text())
    say(f"ready {pid}")
    return pid


@row("job control from an interactive bash: Ctrl-Z, a read in the background, fg, Ctrl-D", "forks")
def job_control() -> None:
    screen = Screen()
    pid = screen.start('echo $$ >pid; exec sed -u "s/^/heard /"\n')
    screen.type("first\n", "heard first")
    for turn in turns():
        screen.type("\x1a", "Stopped", _PROMPT)
        screen.type("bg; wait %1; echo waited $?.\n", "waited 149.", _PROMPT)  # 128 + SIGTTIN
        equal(Path(f"/proc/{pid}/stat").read_text().split()[2].upper(), "T")
        screen.type("fg\n", "sh job")
        screen.type(f"{turn}\n", f"heard {turn}")
    screen.end("\x04", 0)


@row("a job of two programs is moved while it is stopped by Ctrl-Z, and goes on by fg", "forks")
def stopped_job() -> None:
    screen = Screen()
    pid = screen.start('echo $$ >pid; sed -u "s/^/heard /"; exit 3\n')
    screen.type("first\n", "heard first")
    child = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())

    def suspend() -> None:
        screen.type("\x1a", "Stopped", _PROMPT)
        eventually(lambda: Path(f"/proc/{child}/stat").read_text().split()[2] in "Tt", "its child reads no more")

    suspend()
    for turn in turns():
        screen.type("jobs\n", "Stopped", _PROMPT)
        screen.type("fg\n", "sh job")
        screen.type(f"{turn}\n", f"heard {turn}")
        suspend()
    screen.type("fg\n", "sh job")
    screen.end("\x04", 3)


@row("vi, moved in the middle of a line; it writes its file, and is stopped and continued", "forks")
def vi() -> None:
    screen = Screen()
    screen.start("echo $$ >pid; exec vim.tiny -u NONE -N text\n")
    screen.expect("~")
    screen.type("ibegun", "begun")
    lines = []
    for turn in turns():
        lines.append(f"begun and ended {turn}\n")
        screen.type(f" and ended {turn}\x1b:w\r", "written")
        equal(Path("text").read_text(), "".join(lines))
        screen.type("\x1a", "Stopped", _PROMPT)
        screen.type("fg\n", f"ended {turn}", "~")
        screen.type("obegun", "begun")
    screen.end("\x1b:q!\r", 0)


@row("less: it jumps, and fills a window that grows", "forks")
def less() -> None:
    Path("text").write_text("".join(f"line {number}.\n" for number in range(1, 9000)))
    screen = Screen()
    screen.start("echo $$ >pid; exec less text\n")
    screen.expect("line 23.")
    for turn in turns():
        screen.type(f"{1000 * turn}g", f"line {1000 * turn + 21 + turn}.", ":")
        screen.resize(24 + turn)
        screen.expect(f"line {1000 * turn + 22 + turn}.")
    screen.end("q", 0)


@row("a script under script(1), whose record is complete", "forks")
def script() -> None:
    screen = Screen()
    screen.start(_ANSWERING, "script -qec 'sh job' record")
    said = []
    for turn in turns():
        said.append(f"heard {turn} at 24 80")
        screen.type(f"{turn}\n", said[-1])
    screen.end("\x04", 3)
    equal([line for line in Path("record").read_text().splitlines() if line.startswith("heard")], said)


def _tmux(*words: str) -> str:
    command = ["tmux", "-S", "socket", "-f", os.devnull, *words]
    return subprocess.run(command, env=_ENVIRONMENT, check=True, capture_output=True, text=True).stdout


@contextlib.contextmanager
def _pane(script: str) -> Iterator[None]:
    _tmux("new-session", "-d", script)
    try:
        yield
    finally:
        _tmux("kill-server")


@row("the program of a pane of tmux, whose size changes", "forks")
def tmux() -> None:
    def answers(lines: int) -> bool:
        _tmux("send-keys", "it", "Enter")
        return f"heard it at {lines} 80" in _tmux("capture-pane", "-p")

    with _pane(_ANSWERING):
        _announce()
        for turn in turns():
            _tmux("resize-window", "-x", "80", "-y", str(30 + turn))
            eventually(lambda lines=30 + turn: answers(lines), "an answer with the new size")


if __name__ == "__main__":
    main()
