"""The interactive shells of a desktop's owner, which have other rights and cgroups than a login by ssh."""

import contextlib
import shlex
from collections.abc import Iterator

from tests.vm.machine import Machine, Result
from tests.vm.waiting import PATIENCE_S, wait_for

_TYPE = "perl -e 'ioctl(STDIN, 0x5412, $_) or die $! for split //, qq($ARGV[0]\\n)'"  # TIOCSTI


class Terminal:
    """Types commands into the shell on `device`."""

    def __init__(self, machine: Machine, device: str) -> None:
        self._machine, self._device, self._home = machine, device, f"/home/{machine.owner}"
        self._script = ""

    def start(self, script: str) -> None:
        """Start a script as the shell's foreground job."""
        self._script = script
        self._machine.root(f"""
            cd {self._home}; rm -f output status; echo {shlex.quote(script)} >script
            {_TYPE} 'bash -e script >output 2>&1; echo $? >status' <{self._device}
        """)

    def finish(self) -> str:
        """Wait for the script, which must succeed, and return its output."""
        wait = f"cd {self._home}; until [ -s status ]; do sleep 3; done; cat status output; rm script status output"
        status, _, output = self._machine.root(wait, timeout=5 * PATIENCE_S).partition("\n")
        return Result(self._script, int(status), output).check()

    def run(self, script: str) -> str:
        self.start(script)
        return self.finish()


@contextlib.contextmanager
def at_the_seat(machine: Machine) -> Iterator[Terminal]:
    """A login on a virtual console, by login(1) and pam_systemd."""
    console = "-p TTYPath=/dev/tty2 -p StandardInput=tty -p StandardOutput=tty"
    machine.root(f"systemd-run --collect --unit console {console} login -f {machine.owner}")
    try:
        wait_for("the login shell", lambda: machine.run("pgrep -t tty2 -x bash").status == 0, pause=3)
        yield Terminal(machine, "/dev/tty2")
    finally:
        machine.root("loginctl kill-session -s HUP $(loginctl show-seat seat0 --value -p Sessions)")


@contextlib.contextmanager
def in_a_window(machine: Machine) -> Iterator[Terminal]:
    """A shell of a terminal server that the user's service manager has started, as with GNOME's terminal."""
    machine.user("systemd-run --user --collect --unit terminal -p Type=forking tmux new-session -d")
    try:
        yield Terminal(machine, machine.user("tmux display-message -p '#{pane_tty}'"))
    finally:
        machine.user("systemctl --user stop terminal")
