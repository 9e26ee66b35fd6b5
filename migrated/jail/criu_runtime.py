"""A copy of CRIU for use inside jails: the binary, its libraries, the dynamic loader and the kernel feature cache.

A jail's root file system comes from the home node.  CRIU runs as root, so none of its code may be loaded from there.
The files are therefore copied to a directory of this node, which is bind-mounted below the jail's /dev.  They are
copied again when the binary changes.  Needs root; the first call blocks while it copies.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

from migrated.criu.kdat import KDAT_PATH, ensure_kdat
from migrated.criu.locate import CriuInstallation
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

JAIL_DIR = "/dev/.om"
_IN_JAIL = f"{JAIL_DIR}/criu"
_LOADER = "/lib64/ld-linux-x86-64.so.2"  # x86-64 only, like the deputy


def prepare_runtime(place: CriuInstallation, run_dir: str) -> str:
    """Return a directory below `run_dir` with CRIU's bin/, lib/ and criu.kdat, creating it if necessary.

    Raises MosixError("no-criu") if a library is missing.
    """
    ensure_kdat(place)
    status = os.stat(place.binary)
    name = f"criu-{status.st_ino:x}-{status.st_mtime_ns:x}"
    target = Path(run_dir) / name
    if not target.exists():
        building = Path(run_dir) / f".{name}.{os.getpid()}"
        shutil.rmtree(building, ignore_errors=True)
        (building / "lib").mkdir(parents=True, mode=0o755)
        (building / "bin").mkdir(mode=0o755)
        shutil.copy(place.binary, building / "bin" / "criu")
        shutil.copy(_LOADER, building / "lib" / Path(_LOADER).name)
        for library in _libraries_of(place.binary):
            shutil.copy(library, building / "lib" / Path(library).name)
        (building / "plugins").mkdir()
        try:
            os.rename(building, target)
        except OSError:
            shutil.rmtree(building, ignore_errors=True)  # another jail created it first
    _refresh_kdat(target)
    return str(target)


def criu_in_jail(place: CriuInstallation) -> CriuInstallation:
    """Return the paths by which processes in the jail run this CRIU.  Its libcriu must already be loaded."""
    loader = (f"{_IN_JAIL}/lib/{Path(_LOADER).name}", "--library-path", f"{_IN_JAIL}/lib")
    return CriuInstallation(f"{_IN_JAIL}/bin/criu", place.library, place.version, loader, f"{_IN_JAIL}/plugins")


def _refresh_kdat(target: Path) -> None:
    with open(KDAT_PATH, "rb") as file:
        content = file.read()
    copy = target / "criu.kdat"
    if copy.exists() and copy.read_bytes() == content:
        return
    temporary = target / f"criu.kdat.{os.getpid()}"
    temporary.write_bytes(content)
    temporary.chmod(0o600)
    try:
        # Not a rename: a jail that is being built at the same time may have the existing file open.
        os.link(temporary, copy)
    except FileExistsError:
        if copy.read_bytes() != content:
            temporary.rename(copy)
            return
    temporary.unlink()


def _libraries_of(binary: str) -> list[str]:
    run = subprocess.run([_LOADER, "--list", binary], capture_output=True, text=True, timeout=scaled(30), check=False)
    missing = re.findall(r"^\s*(\S+) => not found", run.stdout, re.MULTILINE)
    found = re.findall(r"=> (/\S+) \(", run.stdout)
    if run.returncode != 0 or missing or not found:
        what = ", ".join(missing) or run.stderr.strip() or "nothing is known about its libraries"
        raise MosixError("no-criu", f"{binary} cannot run on this node: {what}.")
    return found
