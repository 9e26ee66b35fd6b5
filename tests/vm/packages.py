"""What `make dist`, `make deb` and `make install` produce, built in a chroot of a Debian release."""

import os
import platform
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from tests.support.releases import PREVIOUS_RELEASE
from tests.vm.cache import CACHE, CHECKOUT, cached, call, digest, locked, prune, remove
from tests.vm.debian import SUITES, in_chroot, tree

# Left out, so that work on these does not build a new package.
_NOT_PACKAGED = ("tests/", "bench/", "docs/screenshots/", "docs/dev/vm-tests.md")
# What the chroot needs to reach the mirrors as this machine does.
_NETWORK_FILES = ("/etc/resolv.conf", "/etc/hosts", "/etc/pip.conf", "/etc/ssl/certs/ca-certificates.crt")
# Debian 12 and 13 have no Python that is new enough, so the chroot and the archive of `make install` get this one.
_PYTHON = Path(sys.executable).resolve()
# Each leaves one file or directory in dist.
_MAKE_DIST = f"make dist PYTHON={_PYTHON}; mv dist release; mkdir dist; mv release dist"
_MAKE_DEB = "DPKG_DEB_COMPRESSOR_TYPE=none make deb"
_MAKE_INSTALL = f"""
    make install PYTHON={_PYTHON} DESTDIR="$PWD/staged"
    tar -C / -c .{sys.base_prefix} | tar -C staged -x
    mkdir dist
    cd staged
    find . ! -type d | tar -cf ../dist/installed.tar -T -
"""


def package(suffix: str = ".deb") -> Path:
    """A package for all releases, of the checkout as it is now, uncommitted changes included."""
    (file,) = _from_checkout(12, "package", "", _MAKE_DIST).glob(f"*{suffix}")
    return file


def installed_files(release: int) -> Path:
    """A tar archive of the files that `make install` writes, from the same state of the checkout."""
    return _from_checkout(release, "installed", ".tar", _MAKE_INSTALL)


def _from_checkout(release: int, kind: str, suffix: str, script: str) -> Path:
    listed = call("git", "-C", CHECKOUT, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    names = sorted({name for name in listed if not name.startswith(_NOT_PACKAGED) and (CHECKOUT / name).is_file()})
    files = {name: ((CHECKOUT / name).read_bytes(), (CHECKOUT / name).stat()) for name in names}

    def export(source: Path) -> None:
        for name, (content, status) in files.items():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            (source / name).write_bytes(content)
            (source / name).chmod(status.st_mode)
            # Without .git these times give the version, which must not depend on when a package is built.
            os.utime(source / name, ns=(status.st_atime_ns, status.st_mtime_ns))

    version = digest(*names, *(content for content, _ in files.values()))
    built = cached(
        f"{kind}-{release}-{version}{suffix}", lambda path: _build(release, "checkout", export, script, path)
    )
    prune(f"{kind}-{release}-*", keep=8)
    return built


def previous_package(release: int) -> Path:
    """The package of the previous release."""
    commit = PREVIOUS_RELEASE

    def export(source: Path) -> None:
        archive = source / "source.tar"
        call("git", "-C", CHECKOUT, "archive", "-o", archive, commit)
        call("tar", "-C", source, "-xf", archive)

    return cached(f"previous-{release}-{commit}.deb", lambda path: _build(release, commit, export, _MAKE_DEB, path))


def _build(release: int, name: str, export: Callable[[Path], None], script: str, result: Path) -> None:
    """Build from the files that `export` writes. What `make setup` has installed and built stays for the next time."""
    lower = tree(release)
    builder = CACHE / f"builder-{lower.name}"
    source = builder / "sources" / name
    with locked(builder.name):
        for directory in (source, builder / "upper", builder / "work"):
            directory.mkdir(parents=True, exist_ok=True)
        for entry in source.iterdir():
            if entry.name not in (".venv", ".criu"):
                remove(entry)
        export(source)
        same_release = platform.freedesktop_os_release().get("VERSION_CODENAME") == SUITES[release]
        if same_release and (CHECKOUT / ".criu").is_dir() and not (source / ".criu").exists():
            shutil.copytree(CHECKOUT / ".criu", source / ".criu", symlinks=True)
        for file in filter(Path.exists, map(Path, _NETWORK_FILES)):
            copy = builder / "upper" / file.relative_to("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)
        python = builder / "upper" / Path(sys.base_prefix).relative_to("/")
        if not (python / "bin" / _PYTHON.name).exists():
            assert sys.base_prefix != "/usr", "the chroot needs a portable Python: make PYTHON=FILE"
            shutil.copytree(sys.base_prefix, python, symlinks=True, dirs_exist_ok=True)
        layers = f"lowerdir={lower},upperdir={builder}/upper,workdir={builder}/work"
        in_chroot(["-t", "overlay", "-o", layers, "overlay"], f"cd /media/{name}\n{script}", source.parent)
        (built,) = (source / "dist").iterdir()
        built.rename(result)
