"""The Debian releases under test: their root file systems, and commands in a chroot of one."""

import shlex
import time
from pathlib import Path
from typing import Literal

from tests.vm.cache import CACHE, HERE, cached, call, digest, prune

SUITES = {12: "bookworm", 13: "trixie"}
Extra = Literal["", "newest-kernel", "unstable", "polkit", "rpm"]
_EXTRAS = {
    "newest-kernel": """
        rm -r /boot/* /lib/modules/*
        awk '{ $3 = $3 "-backports"; print; $3 = "unstable"; print }' /etc/apt/sources.list \\
            >/etc/apt/sources.list.d/newer.list
        apt-get update
        suite=$(apt-cache madison linux-image-amd64 | awk 'NR == 1 { print $6 }')
        apt-get install -y --no-install-recommends -t "${suite%/main}" linux-image-amd64
    """,
    "unstable": """
        rm -r /boot/* /lib/modules/*
        apt-get update
        apt-get install -y --no-install-recommends default-jdk-headless
        awk '{ $3 = "unstable"; print }' /etc/apt/sources.list >/etc/apt/sources.list.d/newer.list
        apt-get update
        apt-get install -y --no-install-recommends -t unstable linux-image-amd64 libc6 libc6-dev libc-bin
    """,
    "polkit": "apt-get update; apt-get install -y --no-install-recommends polkitd",
    "rpm": "apt-get update; apt-get install -y --no-install-recommends rpm",
}


def tree(release: int, extra: Extra = "") -> Path:
    """The release as mmdebstrap leaves it, or a copy with an extra, which is made anew every week.

    Images and the build chroot start from it; nothing changes it.
    """
    plain = bootstrapped("tree", release, HERE / "bootstrap.sh")
    if not extra:
        return plain
    script = f"export DEBIAN_FRONTEND=noninteractive\n{_EXTRAS[extra]}\napt-get clean; rm -r /var/lib/apt/lists/*"

    def build(path: Path) -> None:
        call("cp", "-a", "--reflink=auto", plain, path)
        call("cp", "/etc/resolv.conf", "/etc/hosts", path / "etc")
        in_chroot(["--bind", str(path)], script, path / "media")

    built = cached(f"{extra}-{release}-{digest(plain.name, script, time.strftime('%G %V'))}", build)
    prune(f"{extra}-{release}-*", keep=2)
    return built


def bootstrapped(kind: str, release: int, script: Path) -> Path:
    """The root file system that `script SUITE DIRECTORY` makes."""
    return cached(
        f"{kind}-{release}-{digest(script.read_bytes())}",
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
        unset TMPDIR MAKEFLAGS MAKELEVEL PYTHONPATH
        chroot "$1" env HOME=/root PATH=/usr/sbin:/usr/bin LC_ALL=C.UTF-8 sh -ec "$3"
        umount --lazy "$1"
    """
    call("unshare", "--mount", "--pid", "--kill-child", "sh", "-ec", enter, "sh", mount_point(), media, script)
