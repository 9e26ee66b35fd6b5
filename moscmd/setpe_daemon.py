"""Daemon control for `setpe`: reads the running map, installs a map file atomically, starts and stops omdiscd."""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from omprotocol.atomic_file import replace_file
from omprotocol.control import request
from omprotocol.errors import EXIT_FAILED, EXIT_NO_DAEMON, EXIT_TIMEOUT, MosixError
from omprotocol.map_files import deactivate
from omprotocol.paths import Paths
from omprotocol.static_map import MapAlias, StaticMap, map_of
from omprotocol.timeouts import scaled

STOPPING_S = scaled(60.0)
STARTING_S = scaled(60.0)
SETTLING_S = scaled(30.0)
LOOK_S = 0.05


def running_map() -> dict[str, Any] | None:
    """Return the daemon's `showmap` answer plus all nodes as a StaticMap in `table`, or None without a daemon."""
    try:
        answer = request("showmap")
    except MosixError as error:
        if error.exit_status == EXIT_NO_DAEMON or error.code == "bad-answer":  # it is exiting or restarting
            return None
        raise
    singles = map_of([(e["node"], IPv4Address(e["address"])) for e in answer["entries"] if e["count"] is not None])
    aliases = tuple(MapAlias(e["node"], IPv4Address(e["address"])) for e in answer["entries"] if e["count"] is None)
    return answer | {"table": StaticMap(singles.ranges if singles else (), aliases)}


def is_running() -> bool:
    """Whether a daemon answers."""
    return running_map() is not None


def install(path: Path, text: str) -> Callable[[], None]:
    """Install the map file. Returns a function that restores the previous one. Raises OSError."""
    target = path.readlink() if path.is_symlink() else None
    before = path.read_bytes() if path.exists() and target is None else None
    path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    replace_file(path, text.encode("ascii"))

    def restore() -> None:
        if before is None:
            path.unlink(missing_ok=True)
            if target is not None:
                path.symlink_to(target)
        else:
            replace_file(path, before)

    return restore


def start_daemon(interface: str) -> None:
    """Start omdiscd on an interface and wait until it has daemonised. Raises MosixError."""
    beside = Path(sys.argv[0]).resolve().parent / "omdiscd"
    program = str(beside) if beside.exists() else shutil.which("omdiscd")
    if program is None:
        raise MosixError("no-omdiscd", "omdiscd is not installed.", EXIT_FAILED)
    try:
        ended = subprocess.run(
            [program, "-i", interface], stderr=subprocess.PIPE, text=True, timeout=STARTING_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise MosixError("timeout", f"omdiscd did not start within {STARTING_S:g} s.", EXIT_TIMEOUT) from None
    if ended.returncode:
        lines = ended.stderr.strip().splitlines() or ["it gave no reason"]
        raise MosixError("not-started", f"omdiscd could not be started: {lines[-1]}", EXIT_FAILED)
    sys.stderr.write(ended.stderr)  # pass on its warnings


def wait_for_number(node: int) -> None:
    """Wait until the daemon has taken the number `node`. Raises MosixError if it is in use or on timeout."""
    deadline = time.monotonic() + SETTLING_S
    while True:
        answer = running_map()
        if answer is not None and answer["node"] == node:
            return
        taken_by = answer["taken_by"] if answer is not None else None
        if taken_by:
            raise MosixError("number-taken", f"Node number {node} is in use by {taken_by}.", EXIT_FAILED)
        if time.monotonic() > deadline:
            raise MosixError("timeout", f"omdiscd did not become node {node}: see its log.", EXIT_TIMEOUT)
        time.sleep(LOOK_S)


def remove(paths: Paths) -> None:
    """Stop the daemon, wait for it to exit, and rename the map to *.off. Raises MosixError."""
    stop_daemon(paths)
    deactivate(paths.map_file)


def stop_daemon(paths: Paths) -> None:
    """Stop the daemon and wait for it to exit. Raises MosixError."""
    pid = _daemon_pid(paths.pid_file)
    if pid is not None:
        os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + STOPPING_S
        while _daemon_pid(paths.pid_file) == pid:
            if time.monotonic() > deadline:
                raise MosixError("timeout", f"omdiscd (pid {pid}) did not end within {STOPPING_S:g} s.", EXIT_TIMEOUT)
            time.sleep(LOOK_S)


def _daemon_pid(path: Path) -> int | None:
    try:
        pid = int(path.read_text(encoding="ascii"))
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError, ValueError:
        return None
    return pid if b"omdiscd" in command else None
