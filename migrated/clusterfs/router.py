"""Routes each FUSE request on /mfs to the node that has the file.

The router owns the connections (branches).  It answers requests for /mfs itself and forwards those below /mfs/N to node
N.  A guest changes only this node's files: see jail/cluster_mounts.py.
"""

import asyncio
import errno
import itertools
import logging
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from migrated.clusterfs.callers import Callers
from migrated.clusterfs.entry_link import UNLISTED_NAME
from migrated.clusterfs.inode_numbers import MAX_WRITE_BYTES, branch_of, crosses_branches, first_id
from migrated.clusterfs.jail_line import JailLine
from migrated.clusterfs.magic_links import NAMES, resolve_link
from migrated.clusterfs.node_connection import Branch
from migrated.clusterfs.root_directory import PARENT_ID, RootDirectory, empty_parent, inner_root, link
from migrated.core.fuse_root import INNER_ROOT
from migrated.mfs.client.blocking_notifications import BlockingNotifier
from migrated.mfs.client.device import FuseDevice
from migrated.mfs.protocol.fuse_constants import ROOT_ID, UNANSWERED, InitFlag, Opcode
from migrated.mfs.protocol.fuse_init import InitChoice, agree, parse_init
from migrated.mfs.protocol.fuse_structs import HEADER, Header, WireError
from migrated.mfs.protocol.fuse_wire import (
    HEADER_BYTES,
    changes_something,
    error_reply,
    forgets,
    name_at,
    reply,
    request,
)
from migrated.mfs.protocol.requesters import Requester
from migrated.mfs.server.dispatch import FLAGS

log = logging.getLogger(__name__)

_LIMIT_BYTES: Final = MAX_WRITE_BYTES + (64 << 10)
_DRAIN_POLL_S: Final = 0.02
_CHOICE: Final = InitChoice(FLAGS | InitFlag.POSIX_ACL, max_write=MAX_WRITE_BYTES, max_readahead=MAX_WRITE_BYTES)


class Router:
    """Serves the mount on `fd` for node `own`.  Call `set_nodes` whenever the set of live nodes changes.

    `jail`: given if the mount is a jail's.  Its guests count as their user at home.
    """

    def __init__(
        self,
        fd: int,
        own: int,
        port: int,
        context: ssl.SSLContext,
        run_dir: Path,
        is_plain: bool = True,
        jail: JailLine | None = None,
    ) -> None:
        self._top = inner_root() if is_plain else empty_parent()
        self._device = FuseDevice(fd, _LIMIT_BYTES, self._route)
        self._notifications = BlockingNotifier(fd)
        self._init = b""
        self._own = own
        self._port = port
        self.context = context
        self._run_dir = run_dir
        self._callers = Callers(own)
        self._jail = jail
        self._addresses: Mapping[int, str] = {}
        self._root = RootDirectory(lambda: self._addresses)
        self._serial = itertools.count(1)
        self._branches: dict[int, Branch] = {}
        self._of_node: dict[int, Branch] = {}
        self._connections: dict[int, asyncio.Task[None]] = {}
        self._tasks: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Serve until the file system is unmounted, its jail has ended, or the task is cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                try:
                    if self._jail is not None:
                        tasks.create_task(self._end_with(self._jail), name="shim")
                    await self._device.run()
                finally:
                    for task in self._connections.values():
                        task.cancel()
        finally:
            self._notifications.end()

    async def _end_with(self, jail: JailLine) -> None:
        """When the shim has hung up, wait until the servers have what the guests have written, and stop serving."""
        await jail.run()
        while any(branch.is_busy for branch in self._branches.values()):
            await asyncio.sleep(_DRAIN_POLL_S)
        self._device.end()

    def set_nodes(self, addresses: Mapping[int, str]) -> None:
        """Set the live nodes (number -> address).  Pending requests to any other node fail."""
        self._addresses = addresses
        for node, branch in list(self._of_node.items()):
            if node not in addresses:
                self._connections[branch.number].cancel()

    def _route(self, data: bytes) -> bool:
        header = HEADER.unpack(data)
        try:
            if (branch := self._branches.get(branch_of(header.nodeid))) is not None:
                if header.opcode == Opcode.GETXATTR and branch.answers(data):
                    return True
                body = memoryview(data)[HEADER_BYTES:]
                if crosses_branches(header.opcode, header.nodeid, body):
                    raise OSError(errno.EXDEV, "these are files of two nodes")
                return self._holds_for_recall(header, body, branch.node) or self._forward(branch, header, data)
            answer = self._answer(header, data)
        except WireError:
            answer = error_reply(header.unique, errno.EINVAL)
        except OSError as error:
            answer = error_reply(header.unique, error.errno or errno.EIO)
        if answer is not None and header.opcode not in UNANSWERED:
            self._device.send(answer)
        return True

    def _forward(self, branch: Branch, header: Header, message: bytes) -> bool:
        """Like `Branch.forward`, and tell the server who is asking.  Raises OSError."""
        if not header.uid or header.opcode in UNANSWERED:
            return branch.forward(message)
        if self._jail is not None:
            user = self._jail.user
            return branch.forward(
                message, Requester(header.uid, user.home, user.name if header.uid == user.uid else "")
            )
        if (requester := self._callers.known(header)) is not None:
            return branch.forward(message, requester)
        assert self._tasks is not None
        self._tasks.create_task(self._forward_with_name(branch, header, message), name=f"name of {header.uid}")
        return False

    async def _forward_with_name(self, branch: Branch, header: Header, message: bytes) -> None:
        branch.forward(message, await self._callers.look_up(header.uid))
        if branch.number not in self._branches:  # it was lost meanwhile
            branch.fail_waiting()

    def _holds_for_recall(self, header: Header, body: memoryview, node: int) -> bool:
        if self._jail is None or node == self._own or not changes_something(header.opcode, body):
            return False
        assert self._tasks is not None
        self._tasks.create_task(self._recall(self._jail, header, node), name=f"recall of {header.pid}")
        return True

    async def _recall(self, jail: JailLine, header: Header, node: int) -> None:
        self._device.send(error_reply(header.unique, await jail.ask_for_recall(header.unique, header.pid, node)))

    def _answer(self, header: Header, data: bytes) -> bytes | None:
        """Handle a request that has no live branch.  Returns the complete reply, or None if none is due now."""
        body = memoryview(data)[HEADER_BYTES:]
        opcode, node_id, unique = header.opcode, header.nodeid, header.unique
        if opcode == Opcode.INIT:
            self._init = data
            return reply(unique, agree(parse_init(body), _CHOICE).body)
        if opcode == Opcode.BATCH_FORGET:
            for one in forgets(body):
                self._forget(one.nodeid, one.nlookup)
            return None
        if opcode in (Opcode.INTERRUPT, Opcode.DESTROY):
            return reply(unique)
        if branch_of(node_id):
            raise OSError(errno.ESTALE, "the connection to that node was lost")
        if opcode == Opcode.LOOKUP:
            return self._look_up(header, name_at(body)[0])
        return reply(unique, self._root.answer(header, body))

    def _look_up(self, header: Header, name: bytes) -> bytes | None:
        word = name.decode("ascii", "replace")
        if word == INNER_ROOT and header.nodeid == ROOT_ID:
            return reply(header.unique, self._top)
        if header.nodeid == PARENT_ID:
            if word != UNLISTED_NAME:
                return error_reply(header.unique, errno.ENOENT)
            return reply(header.unique, inner_root())
        if word in NAMES:
            assert self._tasks is not None
            self._tasks.create_task(self._look_up_link(header, word), name=f"{word} of {header.pid}")
            return None
        node = int(name) if name.isdigit() and not name.startswith(b"0") and len(name) < 6 else 0
        if node not in self._addresses:
            return error_reply(header.unique, errno.ENOENT)
        branch = self._branch_to(node)
        # Forward the lookup to the node as one of "." in its root.
        lookup = request(
            Opcode.LOOKUP,
            header.unique,
            first_id(branch.number),
            b".\0",
            uid=header.uid,
            gid=header.gid,
            pid=header.pid,
        )
        self._forward(branch, header, lookup)
        return None

    def _branch_to(self, node: int) -> Branch:
        branch = self._of_node.get(node)
        if branch is None:
            assert self._tasks is not None
            branch = Branch(next(self._serial), node, self._device, self._notifications.tell)
            branch.forward(self._init)  # tell the server this kernel's capabilities; no process waits for the reply
            if self._jail is not None:  # CRIU opens the user's files as root, and the kernel keeps the owner it is told
                user = self._jail.user
                branch.introduce(Requester(user.uid, user.home, user.name))
            self._branches[branch.number] = self._of_node[node] = branch
            task = self._tasks.create_task(
                branch.run(self._addresses[node], self._port, self.context), name=f"node {node}"
            )
            # Not a `finally` in the task: one that is cancelled before its first step runs none of its code.
            task.add_done_callback(lambda _: self._drop(branch))
            self._connections[branch.number] = task
        return branch

    def _drop(self, branch: Branch) -> None:
        del self._branches[branch.number], self._of_node[branch.node], self._connections[branch.number]
        branch.fail_waiting()

    def _forget(self, node_id: int, count: int) -> None:
        branch = self._branches.get(branch_of(node_id))
        if branch is not None:
            branch.forward(request(Opcode.FORGET, 0, node_id, count.to_bytes(8, "little")))

    async def _look_up_link(self, header: Header, name: str) -> None:
        node = await asyncio.to_thread(resolve_link, name, header.pid, self._own, self._run_dir)
        self._device.send(reply(header.unique, link(name, node)))
