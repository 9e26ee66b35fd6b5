"""An ssh login on a machine. It stays open, so all its commands are in one session and each starts quickly."""

import os
import shlex
import subprocess
from pathlib import Path

from tests.vm.cache import HarnessError
from tests.vm.images import ssh_key
from tests.vm.waiting import wait_for


class Login:
    def __init__(self, files: Path, port: int, user: str) -> None:
        self._user, self._name = user, f"{user}@{files.name}"
        self._socket = Path(f"{files}.{user}.{os.getpid()}")
        self._ssh = [
            *("ssh", "-F", "none", "-i", str(ssh_key()), "-p", str(port), "-l", user, "-S", str(self._socket)),
            *("-oBatchMode=yes", "-oIdentitiesOnly=yes", "-oLogLevel=ERROR", "-oConnectTimeout=60"),
            *("-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oKexAlgorithms=curve25519-sha256"),
        ]
        self._master: subprocess.Popen[bytes] | None = None

    def command(self, script: str, *, terminal: bool = False) -> list[str]:
        """The command line that runs a bash script in this login."""
        if not self.try_to_open():
            raise HarnessError(f"cannot log in as {self._name}")
        if self._user != "root":  # A login shell costs half a second, and root needs nothing from /etc/profile.
            script = f"exec bash -lc {shlex.quote(script)}"
        return [*self._ssh, "-tt" if terminal else "-T", "127.0.0.1", script]

    def try_to_open(self) -> bool:
        if self._master and self._master.poll() is None:
            return True
        self.close()
        quiet = subprocess.DEVNULL
        master = subprocess.Popen([*self._ssh, "-M", "-N", "127.0.0.1"], stdin=quiet, stdout=quiet, stderr=quiet)
        self._master = master
        wait_for(f"the login of {self._name}", lambda: self._socket.exists() or master.poll() is not None, pause=0.1)
        return master.poll() is None

    def close(self) -> None:
        if self._master:
            self._master.terminate()
            self._master.wait()
            self._master = None
        self._socket.unlink(missing_ok=True)
