"""Controls a collector from another process: state, start, stop, checkpoint and save.

A running collector holds a lock on its PID file. The PID is used only while that lock is held, so a stale PID is never
signalled.
"""

import contextlib
import fcntl
import os
import re
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from omprotocol.errors import EXIT_FAILED, EXIT_NOT_FOUND, EXIT_TIMEOUT, MosixError
from omprotocol.paths import Paths
from omprotocol.timeouts import scaled
from openmosixview.collector.reading import span
from openmosixview.collector.schema import FILE_NAME, SAVED_DIRECTORY, open_history
from openmosixview.collector.writing import STEPS_S, add_mark, save_and_begin_anew

LOCK_NAME = "collector.pid"
STOP_S = scaled(20.0)
START_S = scaled(30.0)
LATE_S = 6 * STEPS_S[0]
"""A running collector whose last sample is older than this is late."""
_SAVED_NAME = re.compile(r"history-[0-9]{8}-[0-9]{6}\.db")


def default_directory(paths: Paths) -> Path:
    """Return this user's directory for the collector's files. It is never a shared directory such as /tmp."""
    if os.geteuid() == 0:
        return paths.state_dir / "collector"
    base = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state"
    return Path(base) / "openmosix/collector"


class CollectorControl:
    """Controls the collector that uses `directory`. All methods may block.

    Root's collector holds a second lock in `run_dir`, from which other users learn that it runs.
    """

    def __init__(self, directory: Path, run_dir: Path | None = None) -> None:
        self.directory = directory
        self._public_lock = None if run_dir is None else run_dir / LOCK_NAME

    @property
    def history(self) -> Path:
        """The path of the current history database."""
        return self.directory / FILE_NAME

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Hold the collector's lock. Raises MosixError `running`."""
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with contextlib.ExitStack() as locks:
            try:
                locks.enter_context(_holding(self.directory / LOCK_NAME, 0o600))
            except BlockingIOError:
                raise MosixError("running", "A collector is running already.", EXIT_FAILED) from None
            if self._public_lock is not None and os.geteuid() == 0:
                with contextlib.suppress(BlockingIOError, FileNotFoundError):  # another has it, or no daemon has run
                    locks.enter_context(_holding(self._public_lock, 0o644))
            yield

    def running_pid(self) -> int:
        """PID of the running collector, 0 when none runs."""
        return _holder(self.directory / LOCK_NAME)

    def state(self) -> dict[str, Any]:
        """Return the `state` ("on", "late" or "off") and a `message`, for the status indicator."""
        if not self.running_pid():
            if self._public_lock is not None and os.geteuid() != 0 and _holder(self._public_lock):
                message = "Root's collector is on, but only root can read its history. Your own collector is off."
                return {"state": "off", "is_roots_on": True, "message": message}
            return {"state": "off", "message": "The collector is off."}
        try:
            connection = open_history(self.history)
        except MosixError as error:
            return {"state": "late", "message": error.message}
        try:
            known = span(connection)
        except sqlite3.Error as error:
            return {"state": "late", "message": f"The history cannot be read: {error}."}
        finally:
            connection.close()
        if known is None or time.time() - known[1] > LATE_S:
            return {"state": "late", "message": "The collector runs but takes no samples: see the system's log."}
        return {"state": "on", "message": "The collector is on."}

    def start(self) -> str:
        """Start a collector in the background. Raises MosixError with the collector's message if it fails."""
        words = [sys.executable, "-m", "openmosixview.collector.command", "-d", "--directory", str(self.directory)]
        try:
            ended = subprocess.run(words, capture_output=True, text=True, timeout=START_S, check=False, cwd="/")
        except subprocess.TimeoutExpired:
            raise MosixError("timeout", "The collector did not start in time.", EXIT_TIMEOUT) from None
        if ended.returncode:
            error_lines = ended.stderr.strip().splitlines()
            raise MosixError(
                "failed", error_lines[-1] if error_lines else "The collector did not start.", ended.returncode
            )
        return "collector started"

    def stop(self) -> str:
        """Stop the collector; returns when it has ended. Raises MosixError `not-running` or `timeout`."""
        pid = self.running_pid()
        if not pid:
            raise MosixError("not-running", "No collector is running.", EXIT_NOT_FOUND)
        try:
            os.kill(pid, signal.SIGTERM)
        except PermissionError:
            raise MosixError("permission", "The collector belongs to another user.", 3) from None
        except ProcessLookupError:
            return "collector stopped"
        deadline = time.monotonic() + STOP_S
        while self.running_pid() == pid:
            if time.monotonic() > deadline:
                raise MosixError("timeout", f"The collector ({pid}) has not ended in time.", EXIT_TIMEOUT)
            time.sleep(0.05)
        return "collector stopped"

    def checkpoint(self, text: str = "") -> str:
        """Add a checkpoint, a labelled mark in the graphs. Raises MosixError."""
        self._on_history(lambda connection: add_mark(connection, round(time.time(), 3), text or "checkpoint"))
        return "checkpoint set"

    def save(self) -> str:
        """Save the history under a timestamped name and start a new one. Raises MosixError."""
        name = f"history-{time.strftime('%Y%m%d-%H%M%S')}.db"
        saved = self.directory / SAVED_DIRECTORY / name
        if saved.exists():
            raise MosixError("failed", f"{saved} is there already: wait a second.")
        self._on_history(lambda connection: save_and_begin_anew(connection, saved))
        return f"history saved as {name}"

    def saved(self) -> list[str]:
        """Names of saved histories, newest first."""
        try:
            names = os.listdir(self.directory / SAVED_DIRECTORY)
        except OSError:
            return []
        return sorted((name for name in names if _SAVED_NAME.fullmatch(name)), reverse=True)

    def history_named(self, name: str) -> Path:
        """Return the path of a saved history, or of the current one for "". Raises MosixError `no-history`."""
        if not name:
            return self.history
        if not _SAVED_NAME.fullmatch(name):
            raise MosixError("no-history", "There is no saved history of that name.", EXIT_NOT_FOUND)
        return self.directory / SAVED_DIRECTORY / name

    def _on_history(self, change: Any) -> None:
        connection = open_history(self.history)
        try:
            change(connection)
        except (sqlite3.Error, OSError) as error:
            raise MosixError("history", f"The history could not be changed: {error}.") from None
        finally:
            connection.close()


@contextlib.contextmanager
def _holding(path: Path, mode: int) -> Iterator[None]:
    """Lock a PID file, and write this process's PID into it.  Raises BlockingIOError if it is locked."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, mode)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.fchmod(fd, mode)
        os.ftruncate(fd, 0)
        os.write(fd, f"{os.getpid()}\n".encode())
        yield
    finally:
        os.close(fd)


def _holder(path: Path) -> int:
    """The PID in a PID file that is locked; otherwise 0."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
    except OSError:
        return 0
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        text = os.read(fd, 32).split()
        return int(text[0]) if text and text[0].isdigit() else 0
    finally:
        os.close(fd)
    return 0
