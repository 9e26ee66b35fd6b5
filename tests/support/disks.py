"""Real file systems for the tests of files and recovery, which would otherwise see only the tmpfs of a virtual node."""

import contextlib
import os
import subprocess
from collections.abc import Iterator

from omlab.node import Node
from omprotocol import linux_calls
from tests.support.capabilities import require
from tests.support.tiers import slow

RECOVERABLE = ("ext4", "xfs", "btrfs")
ALL = (*RECOVERABLE, "overlay")
_SIZE_BYTES = 4 << 30
_MAKE = {
    "ext4": ["mkfs.ext4", "-q", "-E", "lazy_journal_init"],
    "xfs": ["mkfs.xfs", "-q"],
    "btrfs": ["mkfs.btrfs", "-q"],
}
_SOFTWARE = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}
_COVER = """
new=$(mkdir -p /mnt; mktemp -d -p /mnt)
if [ "$1" = overlay ]; then
    mkdir "$new.layers" "$new.layers/upper" "$new.layers/work" "$new.layers/lower"
    mount -t overlay -o "lowerdir=$new.layers/lower,upperdir=$new.layers/upper,workdir=$new.layers/work" disk "$new"
else
    mknod "/dev/${new##*/}" b "$2" "$3"
    mount -t "$1" "/dev/${new##*/}" "$new"
fi
chmod 1777 "$new"
find /tmp -maxdepth 1 -type f '(' -name '*.py' -o -name '*.c' ')' -exec cp -t "$new" {} +
mount --make-private "$new"
mount --bind "$new" /tmp
mount --make-shared /tmp
umount "$new"
"""


def shared_out(usual: str, kinds: tuple[str, ...] = ALL) -> list[object]:
    """The parameters of a fixture: `make test` has the `usual` file system, and the slow tier the others."""
    return [kind if kind == usual else slow(kind) for kind in kinds]


@contextlib.contextmanager
def empty_disk(kind: str) -> Iterator[str]:
    """The path of a loop device with a new file system.  It is in memory, and goes once it is no longer mounted."""
    require(_MAKE[kind][0], "losetup")
    with open(linux_calls.memfd_create("disk"), "r+b") as image:
        image.truncate(_SIZE_BYTES)
        path = f"/proc/{os.getpid()}/fd/{image.fileno()}"
        _run(*_MAKE[kind], path)
        device = _run("losetup", "--find", "--show", path)
    try:
        yield device
    finally:
        _run("losetup", "--detach", device)


def cover_tmp(node: Node, kind: str) -> None:
    """Mount a new file system on the node's /tmp, with the test programs that are there."""
    with contextlib.nullcontext(os.devnull) if kind == "overlay" else empty_disk(kind) as device:
        number = os.stat(device).st_rdev
        node.run(["sh", "-ec", _COVER, "-", kind, str(os.major(number)), str(os.minor(number))])


def _run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, env=_SOFTWARE).stdout.strip()
