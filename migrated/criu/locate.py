"""Find the CRIU that this node uses.

The first complete one of version 4.1 or later is taken, from: OPENMOSIX_CRIU_DIR, this installation's directory, those
of other kinds of installation, the system.  Each of these directories holds bin/criu and lib/libcriu.so.2; the system's
is searched for in the usual places.  The resulting paths are absolute, so the loader searches for neither.  Blocks for
`criu --version`.
"""

import functools
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from dataclasses import dataclass
from pathlib import Path

from omprotocol.errors import EXIT_FAILED, MosixError
from omprotocol.timeouts import scaled

MINIMUM_VERSION = (4, 1)
_SOURCE_ROOT = Path(__file__).resolve().parents[2]
_SYSTEM_LIBRARIES = (
    "/usr/lib/x86_64-linux-gnu",
    "/usr/lib64",
    "/usr/lib",
    "/usr/local/lib64",
    "/usr/local/lib",
)


@dataclass(frozen=True)
class CriuInstallation:
    """The paths and version of a usable CRIU.  `loader`: the ld.so command that runs it in a jail, if any."""

    binary: str
    library: str
    version: tuple[int, ...]
    loader: tuple[str, ...] = ()
    plugins: str | None = None  # where CRIU looks for plug-ins; None: its built-in default

    def command(self, *arguments: str) -> list[str]:
        """The command line; CRIU's configuration files on the node are never read."""
        return [*self.loader, self.binary, "--no-default-config", *arguments]

    def environment(self) -> dict[str, str]:
        """CRIU's environment.  Nothing is inherited, so that no variable can act as an option."""
        environment = {
            "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
            "LC_ALL": "C",
            "GNUTLS_NO_IMPLICIT_INIT": "1",  # saves a millisecond at each start
            "GNUTLS_SYSTEM_PRIORITY_FILE": "/dev/null",  # GnuTLS is linked but unused; it would read this from home
        }
        if self.plugins is not None:
            environment["CRIU_LIBS_DIR"] = self.plugins
        return environment


@functools.lru_cache(maxsize=1)
def find_criu() -> CriuInstallation:
    """The CRIU of this node.  If none is usable, raises MosixError("no-criu") with the paths that were tried."""
    tried: list[str] = []
    for binary, library in _candidates():
        if not os.access(binary, os.X_OK):
            tried.append(f"{binary}: not there")
        elif not library.exists():
            tried.append(f"{library}: not there")
        else:
            version = _version_of(binary)
            if version >= MINIMUM_VERSION:
                return CriuInstallation(str(binary), str(library), version)
            tried.append(f"{binary}: version {'.'.join(map(str, version)) or 'unknown'}, 4.1 or newer is needed")
    setup = Path(sysconfig.get_path("scripts")) / "omsetup"
    raise MosixError(
        "no-criu",
        f"No usable CRIU on this node, so nothing can migrate. Run {setup} as root, then restart omdiscd "
        f"({'; '.join(tried)}).",
        EXIT_FAILED,
    )


def own_directory() -> Path:
    """Where setup puts CRIU for this kind of installation: a checkout, `make install` or a package, or pip."""
    environment = Path(sys.prefix)
    if (_SOURCE_ROOT / "setup" / "criu.sh").exists():
        return _SOURCE_ROOT / ".criu"
    if environment.match("lib/openmosix/venv"):
        return environment.parent / "criu"
    return environment / "lib" / "openmosix" / "criu"


def _candidates() -> list[tuple[Path, Path]]:
    others = [_SOURCE_ROOT / ".criu", Path(sys.prefix).parent / "criu", Path("/usr/lib/openmosix/criu")]
    own = own_directory()
    directories = [own, *(directory for directory in others if directory != own and directory.is_dir())]
    if given := os.environ.get("OPENMOSIX_CRIU_DIR"):
        directories.insert(0, Path(given).resolve())
    pairs = [(directory / "bin" / "criu", directory / "lib" / "libcriu.so.2") for directory in directories]
    system = Path(
        shutil.which("criu", path="/usr/sbin:/usr/bin:/sbin:/usr/local/sbin:/usr/local/bin") or "/usr/sbin/criu"
    )
    libraries = [Path(directory) / "libcriu.so.2" for directory in _SYSTEM_LIBRARIES]
    pairs.append((system, next((path for path in libraries if path.exists()), libraries[0])))
    return pairs


def _version_of(binary: Path) -> tuple[int, ...]:
    try:
        run = subprocess.run(
            [str(binary), "--version"], capture_output=True, timeout=scaled(30), check=False, text=True
        )
    except OSError, subprocess.TimeoutExpired:
        return ()
    found = re.search(r"Version:\s*(\d+(?:\.\d+)*)", run.stdout)
    return tuple(int(part) for part in found.group(1).split(".")) if found else ()
