"""The Debian releases under test: their root file systems, and commands in a chroot of one."""

import shlex
from pathlib import Path

from tests.vm.cache import CACHE, HERE, cached, call, digest

SUITES = {12: "bookworm", 13: "trixie"}


def tree(release: int) -> Path:
    """The release as mmdebstrap leaves it. Images and the build chroot start from it; nothing changes it."""
    script = HERE / "bootstrap.sh"
    return cached(
        f"tree-{release}-{digest(script.read_bytes())}",
        lambda path: call("unshare", "--mount", "sh", script, SUITES[release], path),
    )


def mount_point() -> Path:
    """An empty directory, for mounts in a private namespace."""
    (CACHE / "mountpoint").mkdir(exist_ok=True)
    return CACHE / "mountpoint"


def in_chroot(mount: list[str], script: str, media: Path) -> None:
    """Run `script` in the file system that the arguments `mount` name, with `media` as its /media.

    Mounts and processes are in namespaces that end with the script, however it ends.
    """
    enter = f"""
        mount {shlex.join(mount)} "$1"
        mount --bind "$2" "$1/media"
        mount --rbind /dev "$1/dev"
        mount -t proc proc "$1/proc"
        unset TMPDIR MAKEFLAGS MAKELEVEL
        chroot "$1" env HOME=/root PATH=/usr/sbin:/usr/bin LC_ALL=C.UTF-8 sh -ec "$3"
        umount --lazy "$1"
    """
    call("unshare", "--mount", "--pid", "--kill-child", "sh", "-ec", enter, "sh", mount_point(), media, script)
