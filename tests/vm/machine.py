"""One virtual machine, as its administrator and its owner reach it."""

import logging
import shlex
import subprocess
import tempfile
import textwrap
import time
from dataclasses import dataclass
from pathlib import Path

from tests.vm import qemu
from tests.vm.cache import HarnessError
from tests.vm.debian import Extra
from tests.vm.images import CONFIG, SETTINGS, Installed, RootDisk, Settings, toml
from tests.vm.job import Job
from tests.vm.login import Login
from tests.vm.waiting import PATIENCE_S, wait_for

log = logging.getLogger(__name__)

PROGRAMS = "/mnt/tests/vm/programs"
"""Inside a machine. /mnt is the checkout, read-only."""
WORKER = f"python3 {PROGRAMS}/worker.py"


@dataclass(frozen=True)
class Spec:
    """What a machine is made of."""

    release: int = 12
    cpu: str = "Haswell-noTSX"
    cores: int = 1
    installed: Installed = "checkout"
    cmdline: str = ""
    """Further arguments for the kernel."""
    root: RootDisk = "ext4"
    extra: Extra = ""
    owner: str = "om"
    """The name of its ordinary user, who has uid 1000."""


@dataclass(frozen=True)
class Result:
    script: str
    status: int
    output: str
    """Standard output and standard error, without the white space around them."""

    def check(self) -> str:
        """Return the output; fail the scenario unless the status is 0."""
        assert self.status == 0, f"status {self.status} from\n{self.script}\nwith the output\n{self.output}"
        return self.output


class Machine:
    def __init__(self, number: int, spec: Spec, files: Path, ssh_port: int, nodes: int) -> None:
        self.number, self.spec, self.owner = number, spec, spec.owner
        self.name, self.address = f"node{number}", f"10.77.0.{number}"
        self._files, self._ssh_port, self._nodes = files, ssh_port, nodes
        self._logins: dict[str, Login] = {}
        self._jobs: list[Job] = []
        self._configured = False

    def run(self, script: str, *, user: str = "root", timeout: float = PATIENCE_S, typed: str = "") -> Result:
        """Run a bash script in the user's login. What it leaves in the background must redirect its output.

        With `typed` it has a terminal, and that input.
        """
        command = self._login(user).command(script, terminal=bool(typed))
        log.info("%s@%s: %s", user, self.name, textwrap.shorten(script.removeprefix("set -e"), 100))
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            try:
                status = subprocess.run(
                    command, input=typed.encode(), stdout=output, stderr=output, timeout=timeout, check=False
                ).returncode
            except subprocess.TimeoutExpired:
                output.seek(0)
                raise HarnessError(f"{self.name}: no end after {timeout:.0f} s of\n{script}\n{output.read()}") from None
            output.seek(0)
            return Result(script, status, output.read().strip())

    def root(self, script: str, *, timeout: float = PATIENCE_S) -> str:
        """The output of a script that root runs with `set -e`, and that must succeed."""
        return self.run(f"set -e\n{script}", timeout=timeout).check()

    def user(self, script: str, *, timeout: float = PATIENCE_S) -> str:
        """The same for its owner."""
        return self.run(f"set -e\n{script}", user=self.owner, timeout=timeout).check()

    def start(self, command: str, *, user: str = "") -> Job:
        """Start one command as a background job of the user's or owner's shell. It is killed after the scenario."""
        user = user or self.owner
        self._jobs.append(Job(self, self._login(user), user, command))
        return self._jobs[-1]

    def put(self, source: Path, destination: str) -> None:
        """Copy a file into the machine."""
        with source.open("rb") as content:
            command = self._login("root").command(f"cat >{shlex.quote(destination)}")
            subprocess.run(command, stdin=content, timeout=PATIENCE_S, check=True)

    def log_out(self) -> None:
        """Close the owner's login. The next command opens a new one."""
        self._login(self.owner).close()

    def name_owner(self) -> None:
        """Rename the image's user `om`."""
        if self.owner != "om":
            self.root(f"usermod -l {self.owner} -md /home/{self.owner} om; groupmod -n {self.owner} om")

    def _login(self, user: str) -> Login:
        if user not in self._logins:
            self._logins[user] = Login(self._files, self._ssh_port, user)
        return self._logins[user]

    def configure(self, **sections: dict[str, object]) -> None:
        """Add these settings to the image's and restart the daemon. They are taken back before the next scenario."""
        base = SETTINGS[self.spec.installed]
        merged: Settings = {name: {**base.get(name, {}), **sections.get(name, {})} for name in {**base, **sections}}
        self._configured = bool(sections)
        self.root(f"printf %s {shlex.quote(toml(merged))} >{CONFIG}; systemctl restart omdiscd")
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        """Wait until the daemon serves /mfs and has heard of the other nodes."""
        self.root(
            f"""
            if systemctl is-failed omdiscd; then exit 1; fi
            for node in $(seq {self._nodes}); do until [ -d /mfs/$node/etc ]; do sleep 2; done; done
            """,
            timeout=2 * PATIENCE_S,
        )

    def is_on(self) -> bool:
        return bool(qemu.monitor(self._files, "query-status")["running"])

    def power_off(self) -> None:
        """Shut down in order, and wait until the machine is off."""
        self.run("systemctl poweroff")  # The login may end before the command does.
        wait_for(f"the poweroff of {self.name}", lambda: not self.is_on(), 3 * PATIENCE_S)
        self.disconnect()

    def power_on(self) -> None:
        """Boot from the disk as it was left, and wait for systemd."""
        qemu.monitor(self._files, "system_reset")
        qemu.monitor(self._files, "cont")
        self.wait_until_booted()

    def reset(self) -> None:
        """Press the reset button, and wait for systemd."""
        qemu.monitor(self._files, "system_reset")
        self.disconnect()
        self.wait_until_booted()

    def wait_until_booted(self) -> None:
        wait_for(f"sshd of {self.name}", self._login("root").try_to_open, 3 * PATIENCE_S, pause=2)
        self.run("systemctl is-system-running --wait", timeout=3 * PATIENCE_S)
        self.set_clock()

    def set_clock(self) -> None:
        """Take the place of NTP.  The emulated RTC has whole seconds, and no job moves between clocks that differ."""
        behind_s = min(-float(self.root("date +%s.%N")) + time.time() for _ in range(3))
        self.root(f"date -s '{behind_s:+.3f} seconds'")

    def console(self) -> str:
        """All that was written to the serial console."""
        return Path(f"{self._files}.console").read_text(errors="replace")

    def journal(self, lines: int = 150) -> str:
        """The end of the system's journal; of the console when the machine does not answer."""
        try:
            if self.is_on():
                return self.run(f"journalctl --no-pager --no-hostname -o short-precise -n {lines}", timeout=60).output
        except HarnessError as error:
            return f"{error}\n{self.console()[-6000:]}"
        return self.console()[-6000:]

    def end_jobs(self) -> None:
        running = " ".join(str(job.pid) for job in self._jobs if job.status is None)
        if running and self.is_on():
            self.run(f"kill -KILL {running}")
        while self._jobs:
            self._jobs.pop().forget()

    def restore_settings(self) -> None:
        if self._configured:
            self.configure()

    def disconnect(self) -> None:
        for login in self._logins.values():
            login.close()
        while self._jobs:
            self._jobs.pop().forget()
