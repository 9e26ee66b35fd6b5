"""`mosrun --restart`: has the helper om-restart restart the job, and then stands for it.

The job cannot be a child of the command; see docs/dev/checkpoints.md.  So the command passes its signals on, and ends
as the job does.
"""

import contextlib
import fcntl
import json
import os
import resource
import signal
import socket
import sys
import threading
from typing import Any

from moscmd.command import printable, say_json
from moscmd.mosrun_options import EXIT_OWN_FAULT
from moscmd.progress_line import ProgressDisplay
from omprotocol import linux_calls
from omprotocol.at_home import require_home
from omprotocol.control import request
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_OF_JOB_CONTROL = {signal.SIGTSTP, signal.SIGCONT}
_PASSED_ON = {
    *(signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2),
    *(signal.SIGALRM, signal.SIGWINCH, *_OF_JOB_CONTROL),
}
_SI_KERNEL = 0x80
_MESSAGE_BYTES = 1 << 17
_START_S = scaled(600.0)
_ATTEMPTS = 4


class RestartedJob:
    """The constructor returns when the job runs.  It raises MosixError, with mosrun's own exit status.

    `if_missing`: "put-back" or "leave" for stored temporary files that may be another program's; "" to ask the user.
    """

    def __init__(self, path: str, *, is_forced: bool, has_new_input: bool, if_missing: str, as_json: bool) -> None:
        self._progress = ProgressDisplay()
        self._notices: list[str] = []
        self.saver: dict[str, Any] = {}
        """The `every_s` and `tmpdir` with which it was saved."""
        state_home = os.path.abspath(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"))
        options = json.dumps(
            {"is_forced": is_forced, "has_new_input": has_new_input, "if_missing": if_missing, "state_home": state_home}
        )
        try:
            require_home()
            with open(path, "r+b", buffering=0) as file:
                _lock(file.fileno())
                self.command, (self.pidfd,) = self._start(options.encode(), file.fileno())
        except (MosixError, OSError) as error:
            code, why = (error.code, error.message) if isinstance(error, MosixError) else ("failed", error.strerror)
            text = " ".join([f"{path} was not restarted: {str(why).rstrip('.')}.", *self._notices])
            raise MosixError(code, text, EXIT_OWN_FAULT) from None
        finally:
            self._progress.clear()
        signal.pthread_sigmask(signal.SIG_BLOCK, _PASSED_ON)
        self.pid = _pid_of(self.pidfd)
        """As this node sees it."""
        if as_json:
            say_json("restart", {"pid": self.pid, "command": self.command, "notices": self._notices})
        else:
            for notice in self._notices + [f"the job goes on as process {self.pid}."] * sys.stderr.isatty():
                print(f"mosrun: {printable(notice)}", file=sys.stderr)

    def wait(self) -> int:
        """Return the job's exit status, or die by its signal."""
        threading.Thread(target=self._pass_signals, daemon=True).start()
        try:
            status = int(self._receive("status")[0])
        except MosixError as error:
            text = f"The end of process {self.pid} is not known: {error.message}."
            raise MosixError(error.code, text, EXIT_OWN_FAULT) from None
        if os.WIFSIGNALED(status):
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            if (signo := os.WTERMSIG(status)) in signal.valid_signals() - {signal.SIGKILL}:
                signal.signal(signo, signal.SIG_DFL)
                signal.pthread_sigmask(signal.SIG_UNBLOCK, {signo})
            signal.raise_signal(signo)
        return os.WEXITSTATUS(status)

    def _start(self, options: bytes, file: int, attempts: int = _ATTEMPTS) -> tuple[str, list[int]]:
        """Returns the job's name, and a pidfd."""
        self._line, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            socket.send_fds(self._line, [b"f"], [file])
            request("restart", {"fd": theirs.fileno()}, timeout_s=_START_S)
        socket.send_fds(self._line, [options], [0, 1, 2, file])
        try:
            return self._receive("started")
        except MosixError as error:
            if error.code != "id-taken" or attempts == 1:
                raise
        self._line.close()
        return self._start(options, file, attempts - 1)

    def _receive(self, wanted: str) -> tuple[Any, list[int]]:
        while True:
            data, fds, _, _ = socket.recv_fds(self._line, _MESSAGE_BYTES, 1)
            message: dict[str, Any] = (
                json.loads(data) if data else {"error": {"message": "its restarter has been killed"}}
            )
            if wanted in message:
                return message[wanted], fds
            if "error" in message:
                raise MosixError.from_wire(message["error"])
            if "progress" in message:
                self._progress.show(message["progress"])
            elif "saver" in message:
                self.saver = message["saver"]
            elif "redirected" in message:
                _silence(message["redirected"])
            elif "notice" in message:
                self._notices.append(message["notice"])

    def _pass_signals(self) -> None:
        """What a terminal or job control sends is for the job's process group, and the rest for its root."""
        signals = {signo for signo in _PASSED_ON if signal.getsignal(signo) != signal.SIG_IGN}  # as after nohup
        with contextlib.suppress(ProcessLookupError):
            while info := signal.sigwaitinfo(signals):
                is_for_group = info.si_code == _SI_KERNEL or info.si_signo in _OF_JOB_CONTROL
                linux_calls.pidfd_send_signal(self.pidfd, 0 if is_for_group else info.si_signo)
                if is_for_group:
                    os.killpg(os.getpgid(self.pid), info.si_signo)
                if info.si_signo == signal.SIGTSTP:
                    os.kill(os.getpid(), signal.SIGSTOP)


def _silence(fds: list[int]) -> None:
    """These descriptors lead to output files of the job, which must get no message of the command."""
    with open(os.devnull, "wb") as null:
        for fd in fds:
            os.dup2(null.fileno(), fd)


def _lock(fd: int) -> None:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise MosixError("running", "the job of an earlier restart is still there, or a save is not over") from None


def _pid_of(pidfd: int) -> int:
    """-1 if it has ended already."""
    with open(f"/proc/self/fdinfo/{pidfd}", encoding="ascii") as info:
        return next(int(line.split()[1]) for line in info if line.startswith("Pid:"))
