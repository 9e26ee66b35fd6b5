"""Probes for the pytest markers root, fuse, criu, lab, browser and history.

Each probe returns None if this machine meets the requirement, or else the reason for skipping the test. Expensive
probes are cached, and none leaves anything behind.
"""

import ctypes
import functools
import os
import re
import shutil
import subprocess
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
FIRST_RELEASE = "d6686b3"
CRIU_MINIMUM = (4, 1)
# unshare(2) flags: mount, UTS, IPC, PID and network namespaces, as a virtual node has them.
_NODE_NAMESPACES = 0x00020000 | 0x04000000 | 0x08000000 | 0x20000000 | 0x40000000


def missing_root() -> str | None:
    """Return a skip reason unless we run as root."""
    return None if os.geteuid() == 0 else "needs root"


@functools.cache
def missing_fuse() -> str | None:
    """Return a skip reason unless /dev/fuse can be opened for mounting."""
    if reason := missing_root():
        return reason
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC))
    except OSError as error:
        return f"needs /dev/fuse: {error.strerror}"
    return None


@functools.cache
def missing_lab() -> str | None:
    """Return a skip reason unless a virtual node can be created here."""
    if reason := missing_root():
        return reason
    for command in ("ip", "nsenter"):
        if shutil.which(command) is None:
            return f"needs the command {command}"
    child = os.fork()
    if child == 0:
        libc = ctypes.CDLL(None, use_errno=True)
        os._exit(0 if libc.unshare(_NODE_NAMESPACES) == 0 else 1)
    _, status = os.waitpid(child, 0)
    return None if status == 0 else "needs namespaces (unshare is refused here)"


@functools.cache
def missing_criu() -> str | None:
    """Return a skip reason unless .criu holds CRIU and libcriu of at least CRIU_MINIMUM."""
    if reason := missing_lab():
        return reason
    binary, library = CHECKOUT / ".criu/bin/criu", CHECKOUT / ".criu/lib/libcriu.so.2"
    if not binary.exists() or not library.exists():
        return "needs CRIU in .criu (make setup)"
    answer = subprocess.run([binary, "--version"], capture_output=True, text=True, timeout=30, check=False)
    found = re.search(r"Version: (\d+)\.(\d+)", answer.stdout)
    if found is None:
        return f"needs a CRIU that starts: {answer.stderr.strip()[:200]}"
    version = (int(found[1]), int(found[2]))
    return None if version >= CRIU_MINIMUM else f"needs CRIU >= 4.1, found {version[0]}.{version[1]}"


def missing_browser() -> str | None:
    """Return a skip reason unless Chromium and its driver are installed."""
    for command in ("chromium", "chromedriver"):
        if shutil.which(command) is None:
            return f"needs {command} (packages chromium and chromium-driver)"
    return None


def missing_history() -> str | None:
    """Return a skip reason unless the clone has the commit of the first release."""
    if shutil.which("git") is None:
        return "needs git"
    asked = subprocess.run(["git", "-C", CHECKOUT, "cat-file", "-e", FIRST_RELEASE], capture_output=True, check=False)
    return None if asked.returncode == 0 else f"needs a clone that has commit {FIRST_RELEASE}"


MARKERS = {
    "root": missing_root,
    "fuse": missing_fuse,
    "lab": missing_lab,
    "criu": missing_criu,
    "browser": missing_browser,
    "history": missing_history,
}
MAY_BE_MISSING = frozenset({"browser", "history"})
"""Requirements that setup cannot always provide. Their absence never fails a run."""
