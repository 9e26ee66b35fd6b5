"""The FUSE process that serves /mfs.  The daemon starts it, and it outlives the daemon.

It reads its specification as JSON from standard input, mounts /mfs, prints its PID, and serves until it is unmounted or
receives SIGTERM.  It learns which nodes are up from a file that the daemon updates (`ClientSpec.nodes_file`).
"""

from __future__ import annotations

import asyncio
import functools
import logging
import os
import signal
import sys
from pathlib import Path

import msgspec
import uvloop

from migrated.clusterfs.entry_link import unlisted_mount_point
from migrated.clusterfs.router import Router
from migrated.linux import fs_syscalls
from migrated.linux.spawn import RELOAD_SIGNAL, tell_pid
from migrated.linux.syslog import log_to_syslog
from migrated.mfs.mount_point import detach_ours, record_mount_point
from migrated.mfs.protocol.mount import mount_fuse, open_device, show_inner_root
from omprotocol.certificates import Identity, client_context
from omprotocol.cluster_key import load
from omprotocol.errors import MosixError

log = logging.getLogger(__name__)

_identity = functools.lru_cache(maxsize=1)(Identity.create)


class ClientSpec(msgspec.Struct):
    """The parameters that the daemon passes to this process."""

    node: int
    port: int
    mount_point: str
    run_dir: str
    etc_dir: str

    @property
    def nodes_file(self) -> Path:
        """The file with a JSON object that maps the number of each live node to its address."""
        return Path(self.run_dir) / "mfs" / "nodes.json"


def main() -> int:
    """Mount /mfs and serve it until it is unmounted or SIGTERM arrives."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=ClientSpec)
    os.setpriority(os.PRIO_PROCESS, 0, 0)  # it copies users' files, so it must not outrank other jobs
    log_to_syslog("omdiscd-mfs")
    identity = _identity(_key_of(spec), spec.node)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_serve(spec, identity))
    return 0


async def _serve(spec: ClientSpec, identity: Identity) -> None:
    detach_ours(spec.mount_point)
    os.makedirs(spec.mount_point, 0o755, exist_ok=True)
    fd = open_device()
    mount_fuse(fd, spec.mount_point, fsname="mfs", subtype="mfs", flags=fs_syscalls.MS_NOSUID | fs_syscalls.MS_NODEV)
    run_dir = Path(spec.run_dir)
    is_plain = Path(spec.mount_point) != unlisted_mount_point(run_dir)
    router = Router(fd, spec.node, spec.port, client_context(identity), run_dir, is_plain)
    serving = asyncio.create_task(router.run(), name="requests")
    watching = asyncio.create_task(_watch_nodes_file(router, spec), name="nodes")
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, serving.cancel)
    try:
        await asyncio.to_thread(show_inner_root, spec.mount_point)
        record_mount_point(run_dir, spec.mount_point)
        if not tell_pid():
            return
        await asyncio.wait({serving, watching}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        watching.cancel()
        detach_ours(spec.mount_point)
        os.close(fd)
    for task in (serving, watching):
        if task.done() and not task.cancelled() and (error := task.exception()) is not None:
            raise error


def _key_of(spec: ClientSpec) -> bytes:
    return load(Path(spec.etc_dir) / "cluster.key")


async def _watch_nodes_file(router: Router, spec: ClientSpec) -> None:
    """The nodes also change when the cluster key does."""
    changed, path = asyncio.Event(), spec.nodes_file
    asyncio.get_running_loop().add_signal_handler(RELOAD_SIGNAL, changed.set)
    while True:
        changed.clear()
        try:
            router.set_nodes(msgspec.json.decode(path.read_bytes(), type=dict[int, str]))
            router.context = client_context(_identity(_key_of(spec), spec.node))
        except (MosixError, OSError, msgspec.DecodeError) as error:
            log.warning("mfs.nodes_unknown", extra={"path": str(path), "why": str(error)})
        await changed.wait()
