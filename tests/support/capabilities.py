"""Probes for the pytest markers root, fuse, criu, lab, browser, history, pkeys and needs.

Each probe returns None if this machine meets the requirement, or else the reason for skipping the test. Expensive
probes are cached, and none leaves anything behind.
"""

import functools
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]
OLDEST_COMMIT = "e5507c1e"
CRIU_MINIMUM = (4, 1)


@functools.cache
def _obstacle(function: str) -> str | None:
    """What a function of setup/machine.sh prints, so that set-up and the tests agree."""
    script = f". setup/machine.sh; {function}"
    return subprocess.check_output(["sh", "-euc", script], cwd=CHECKOUT, text=True, timeout=60).strip() or None


def missing_software(*names: str) -> str | None:
    """Return a skip reason unless all are installed: commands, gcc's libNAME.a or libNAME.so, and python3-MODULE."""
    return next(filter(None, map(_missing, names)), None)


@functools.cache
def _missing(name: str) -> str | None:
    if name.startswith("python3-"):
        is_there = any(Path("/usr").glob(f"lib*/python3*/*-packages/{name.removeprefix('python3-')}"))
        return None if is_there else f"needs the package {name}"
    if name.endswith((".a", ".so")):
        link = ["gcc", "-shared", "-nostdlib", f"-l:{name}", "-o", os.devnull]
        is_there = shutil.which("gcc") and subprocess.run(link, capture_output=True, check=False).returncode == 0
        return None if is_there else f"needs gcc with {name}"
    return None if shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin") else f"needs the command {name}"


def require(*names: str) -> None:
    """The marker `needs` for fixtures and shared code: skips the current test."""
    if reason := missing_software(*names):
        pytest.skip(reason)


def missing_root() -> str | None:
    """Return a skip reason unless we run as root, with its capabilities, on a kernel that openMosix supports."""
    return _obstacle("root_obstacle") or _obstacle("kernel_obstacle")


def missing_fuse() -> str | None:
    """Return a skip reason unless /dev/fuse can be opened for mounting."""
    return missing_root() or _obstacle("device_obstacle /dev/fuse fuse")


def missing_lab() -> str | None:
    """Return a skip reason unless a virtual node can be created here."""
    return _obstacle("lab_obstacle") or missing_software("ip", "nsenter")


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
    """Return a skip reason unless the clone has the oldest commit that a test runs."""
    if shutil.which("git") is None:
        return "needs git"
    asked = subprocess.run(["git", "-C", CHECKOUT, "cat-file", "-e", OLDEST_COMMIT], capture_output=True, check=False)
    return None if asked.returncode == 0 else f"needs a clone that has commit {OLDEST_COMMIT}"


def missing_protection_keys() -> str | None:
    """Return a skip reason unless pkey_alloc(2) works here."""
    return None if "ospke" in Path("/proc/cpuinfo").read_text().split() else "needs a processor with protection keys"


MARKERS = {
    "root": missing_root,
    "fuse": missing_fuse,
    "lab": missing_lab,
    "criu": missing_criu,
    "browser": missing_browser,
    "history": missing_history,
    "pkeys": missing_protection_keys,
    "needs": missing_software,
}
MAY_BE_MISSING = frozenset({"browser", "history", "pkeys"})
"""Requirements that setup cannot always provide. Their absence never fails a run."""
