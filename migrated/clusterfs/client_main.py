"""The process behind /mfs, started by the daemon and outliving it: specification as JSON on standard input.

Mounts, says its PID when the mount is there, and serves until it is unmounted or told to end by SIGTERM.  Which nodes
are up is read from a file that the daemon renews (`ClientSpec.nodes_file`).
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from pathlib import Path

import msgspec
import uvloop

from migrated.clusterfs.router import Router
from migrated.linux import fs_syscalls
from migrated.linux.spawn import LOOK_AGAIN
from migrated.linux.syslog import log_to_syslog
from migrated.mfs.dfsa.mount_point import detach_ours, say_mounted
from migrated.mfs.protocol.mount import mount_fuse, open_device, show_inner_root
from omprotocol.certificates import Identity, client_context
from omprotocol.cluster_key import load

log = logging.getLogger(__name__)


class ClientSpec(msgspec.Struct):
    """What the daemon tells it."""

    node: int
    port: int
    mount_point: str
    run_dir: str
    etc_dir: str

    @property
    def nodes_file(self) -> Path:
        """JSON object: address of each node that is up, by number."""
        return Path(self.run_dir) / "mfs" / "nodes.json"


def main() -> int:
    """Run it to its end."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=ClientSpec)
    os.setpriority(os.PRIO_PROCESS, 0, 0)  # users copy files with it: not before others' jobs
    log_to_syslog("omdiscd-mfs")
    identity = Identity.create(load(Path(spec.etc_dir) / "cluster.key"), spec.node)
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_serve(spec, identity))
    return 0


async def _serve(spec: ClientSpec, identity: Identity) -> None:
    detach_ours(spec.mount_point)
    os.makedirs(spec.mount_point, 0o755, exist_ok=True)
    fd = open_device()
    mount_fuse(fd, spec.mount_point, fsname="mfs", subtype="mfs", flags=fs_syscalls.MS_NOSUID | fs_syscalls.MS_NODEV)
    router = Router(fd, spec.node, spec.port, client_context(identity), Path(spec.run_dir))
    serving = asyncio.create_task(router.run(), name="requests")
    looking = asyncio.create_task(_look_for_nodes(router, spec.nodes_file), name="nodes")
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, serving.cancel)
    try:
        await asyncio.to_thread(show_inner_root, spec.mount_point)
        say_mounted(Path(spec.run_dir), spec.mount_point)
        sys.stdout.write(f"{os.getpid()}\n")
        sys.stdout.flush()
        await asyncio.wait({serving, looking}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        looking.cancel()
        detach_ours(spec.mount_point)
        os.close(fd)
    for task in (serving, looking):
        if task.done() and not task.cancelled() and (error := task.exception()) is not None:
            raise error


async def _look_for_nodes(router: Router, path: Path) -> None:
    changed = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(LOOK_AGAIN, changed.set)
    while True:
        changed.clear()
        try:
            router.know(msgspec.json.decode(path.read_bytes(), type=dict[int, str]))
        except (OSError, msgspec.DecodeError) as error:
            log.warning("mfs.nodes_unknown", extra={"path": str(path), "why": str(error)})
        await changed.wait()
