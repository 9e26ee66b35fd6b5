"""A background job of a user's shell, as that user sees it: PID, output, place and exit status."""

import subprocess
import threading
from typing import TYPE_CHECKING

from tests.vm.waiting import PATIENCE_S, wait_for

if TYPE_CHECKING:
    from tests.vm.login import Login
    from tests.vm.machine import Machine, Result


class Job:
    def __init__(self, home: Machine, login: Login, user: str, command: str) -> None:
        self.home, self.user, self.command = home, user, command
        self.lines: list[str] = []
        """What it has written to standard output and standard error so far."""
        script = f"{{ echo $BASHPID; exec {command}\n}} 2>&1 & wait $! 2>/dev/null; exit $?"
        self._ssh = subprocess.Popen(
            login.command(script), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, errors="replace"
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        wait_for(f"the PID of `{command}`", lambda: self.lines, pause=0.1)
        self.pid = int(self.lines.pop(0))

    def _read(self) -> None:
        assert self._ssh.stdout
        with self._ssh.stdout as output:
            for line in output:
                self.lines.append(line.rstrip("\n"))

    def __repr__(self) -> str:
        return f"<job {self.pid} `{self.command}`, status {self.status}, last output {self.lines[-5:]}>"

    @property
    def status(self) -> int | None:
        """What its shell got from `wait` (128 + N for signal N); None while it runs."""
        return self._ssh.poll()

    def wait(self, timeout: float = PATIENCE_S) -> int:
        """Wait for its end and return the status."""
        wait_for(f"the end of {self}", lambda: self.status is not None, timeout, pause=0.2)
        self._reader.join()
        return self._ssh.returncode

    def wait_for_line(self, text: str) -> str:
        """The first line of its output that contains `text`."""
        return self._line(f"{text!r}", 0, text)

    def goes_on(self) -> None:
        """Fail unless it writes two more lines; one may have been on its way already."""
        self._line("more output", len(self.lines) + 1, "")

    def assert_no_line_lost(self) -> None:
        """For a job that prints 1, 2, 3 and so on."""
        lines = list(self.lines)
        assert lines == [str(number) for number in range(1, len(lines) + 1)], f"{self} has written {lines}"

    def _line(self, what: str, first: int, text: str) -> str:
        def found() -> list[str]:
            ended = not self._reader.is_alive()
            lines = [line for line in self.lines[first:] if text in line]
            assert lines or not ended, f"no {what}: {self} has ended with {self._ssh.wait()}"
            return lines

        return wait_for(f"{what} from {self}", found, pause=0.2)[0]

    def where(self) -> int:
        """The number of the node on which it runs."""
        return int(self.home.root(f"cat /run/openmosix/hpc/pid/{self.pid}/where")) or self.home.number

    def try_to_migrate(self, destination: int | str) -> Result:
        """`migrate`, typed by its user."""
        return self.home.run(f"migrate {self.pid} {destination} --stats", user=self.user)

    def migrate(self, destination: int | str) -> str:
        """Move it to a node or "home", or fail. Returns what `migrate --stats` has printed."""
        result = self.try_to_migrate(destination)
        assert result.status == 0, f"migrate {destination} of {self}: {result}"
        return result.output

    def signal(self, name: str) -> None:
        self.home.run(f"kill -{name} {self.pid}", user=self.user).check()

    def forget(self) -> None:
        """Stop listening to it."""
        self._ssh.kill()
        self._ssh.wait()
        self._reader.join(5)
