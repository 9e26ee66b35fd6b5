"""Real C libraries, fetched by name from Debian and conda-forge, and kept in build/c-libraries/."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support.paths import CHECKOUT

LOADER, LIBRARY = "ld-linux-x86-64.so.2", "libc.so.6"
_KEPT = CHECKOUT / "build" / "c-libraries"
_SOURCE = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian {} main\n"


def fetched(name: str) -> Path:
    """A directory with LOADER and LIBRARY.  `name`: debian-SUITE, or conda-VERSION[=BUILD] for a sysroot."""
    if not (kept := _KEPT / name).exists():
        origin, _, version = name.partition("-")
        _KEPT.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_KEPT) as work:
            files = {"debian": _from_debian, "conda": _from_conda}[origin](version, Path(work))
            (wanted := Path(work, "wanted")).mkdir()
            for file in (LOADER, LIBRARY):
                shutil.copy(next(filter(Path.is_file, files.rglob(LIBRARY))).with_name(file), wanted)
            wanted.rename(kept)
    return kept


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
    if shutil.which("micromamba") is None:
        pytest.skip("needs micromamba")
    places = ["--root-prefix", work / "cache", "--prefix", work / "files", "--override-channels", "-c", "conda-forge"]
    command = ["micromamba", "create", "-qy", "--no-deps", *places, f"sysroot_linux-64={version}"]
    # A sysroot asks for a machine whose own glibc is as new.
    subprocess.run(command, env=os.environ | {"CONDA_OVERRIDE_GLIBC": version.partition("=")[0]}, check=True)
    return work / "files"
