"""Real C libraries from Debian and conda-forge, kept in build/c-libraries/.

Set-up fetches them with `python -m tests.support.c_libraries [NAME...]`, so that no test needs the network.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.paths import CHECKOUT

LOADER, LIBRARY = "ld-linux-x86-64.so.2", "libc.so.6"
FRAMED = "conda-2.39=hc4b9eeb_3"
"""This build has frame pointers, and the latest one of its version has none."""
SLOW_TIER = ("debian-bookworm", "debian-sid", "conda-2.34", "conda-2.39", FRAMED)
_KEPT = CHECKOUT / "build" / "c-libraries"
_SOURCE = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian {} main\n"


def fetched(name: str) -> Path:
    """A directory with LOADER and LIBRARY.  Skips the test if set-up could not fetch them."""
    if not (_KEPT / name).exists():
        pytest.skip(f"needs a C library: python -m tests.support.c_libraries {name}")
    return _KEPT / name


def fetch(name: str) -> None:
    """Download a library unless it is there.  `name`: debian-SUITE, or conda-VERSION[=BUILD] for a sysroot."""
    if not (kept := _KEPT / name).exists():
        origin, _, version = name.partition("-")
        _KEPT.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_KEPT) as work:
            files = {"debian": _from_debian, "conda": _from_conda}[origin](version, Path(work))
            (wanted := Path(work, "wanted")).mkdir()
            for file in (LOADER, LIBRARY):
                shutil.copy(next(filter(Path.is_file, files.rglob(LIBRARY))).with_name(file), wanted)
            wanted.rename(kept)


def _from_debian(suite: str, work: Path) -> Path:
    """With lists of its own, so that the machine's stay as they are."""
    (work / "lists" / "partial").mkdir(parents=True)
    (work / "sources.list").write_text(_SOURCE.format(suite))
    settings = {
        "Dir::Etc::SourceList": work / "sources.list",
        "Dir::Etc::SourceParts": "-",
        "Dir::State::Lists": work / "lists",
        "Dir::State::status": os.devnull,
        "Dir::Cache": work,
        "Acquire::Languages": "none",
        "APT::Sandbox::User": "root",
    }
    apt = ["apt-get", "-qq", *(f"-o{key}={value}" for key, value in settings.items())]
    for command in (["update"], ["download", "libc6"]):
        subprocess.run([*apt, *command], cwd=work, check=True)
    subprocess.run(["dpkg-deb", "--extract", *work.glob("libc6_*.deb"), work / "files"], check=True)
    return work / "files"


def _from_conda(version: str, work: Path) -> Path:
    places = ["--root-prefix", work / "cache", "--prefix", work / "files", "--override-channels", "-c", "conda-forge"]
    command = ["micromamba", "create", "-qy", "--no-deps", *places, f"sysroot_linux-64={version}"]
    # A sysroot asks for a machine whose own glibc is as new.
    subprocess.run(command, env=os.environ | {"CONDA_OVERRIDE_GLIBC": version.partition("=")[0]}, check=True)
    return work / "files"


if __name__ == "__main__":
    for library in sys.argv[1:] or SLOW_TIER:
        if shutil.which(client := "micromamba" if library.startswith("conda") else "apt-get"):
            fetch(library)
        else:
            print(f"The C library {library} is not fetched: that needs {client}.", file=sys.stderr)
