"""A machine that can reboot: each boot is a new virtual node, and only a disk lasts from one to the next."""

import contextlib
import fcntl
import os
import struct
from collections.abc import Iterator

from omlab.node import Node, wait_for
from tests.support import toolsets
from tests.support.clusters import own_cluster, stay

JOBS_DIRECTORY = "/home/user/jobs"
_MOUNT = f"""
mknod /dev/disk b "$1" "$2"
mount /dev/disk /mnt
install -d -o om -g om /mnt/jobs
install -d -m 1777 /mnt/tmp /run/pace
install -d -m 700 /mnt/list
mount --mkdir --bind /mnt/jobs {JOBS_DIRECTORY}
mount --bind /mnt/tmp /var/tmp
mount --mkdir --bind /mnt/list /var/lib/openmosix/checkpoints
"""
_EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH = 0x8004_587D, struct.pack("I", 2)


class RebootingMachine:
    """`disk`: a loop device with ext4.  It holds JOBS_DIRECTORY, /var/tmp and the daemon's list of jobs."""

    def __init__(self, name: str, disk: str, *, has_tools: bool) -> None:
        self._name, self._disk, self._has_tools = name, disk, has_tools
        self._device = os.stat(disk).st_rdev

    @contextlib.contextmanager
    def booted(self, nodes: int = 1) -> Iterator[Node]:
        """The first node of a new cluster.  The end of the context kills all processes."""
        wait_for(self._is_unmounted, "the release of the disk")
        with own_cluster(nodes, self._name) as cluster:
            stay(*cluster.nodes.values())
            node = cluster.nodes[1]
            node.run(["sh", "-ec", _MOUNT, "-", str(os.major(self._device)), str(os.minor(self._device))])
            if self._has_tools:
                toolsets.mount(node)
            yield node

    def cut_power(self, node: Node) -> None:
        """Stop the disk's file system, which loses what it has not written yet."""
        fd = os.open(node.path_of("/mnt"), os.O_RDONLY)
        try:
            if os.fstat(fd).st_dev != self._device:
                raise RuntimeError(f"/mnt of {node} is not on {self._disk}")
            fcntl.ioctl(fd, _EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH)
        finally:
            os.close(fd)

    def _is_unmounted(self) -> bool:
        os.close(os.open(self._disk, os.O_RDONLY | os.O_EXCL))  # `wait_for` takes EBUSY for "no"
        return True
