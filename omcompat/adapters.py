"""Public names of the releases whose successors take other arguments."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import json
import os
import socket
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from typing import Any, Protocol

import msgspec

from migrated.jail.ancestors import AncestorChain
from migrated.jail.events import JailEventQueue, failure_of
from migrated.jail.interface import TreeJail
from migrated.jail.messages import (
    tag_of,
    to_json,
)
from migrated.jail.spec import JailSpec
from migrated.linux import cgroup_limits
from migrated.linux.cgroups import write_file
from migrated.linux.procfs import read_path_argument
from migrated.linux.seccomp_notify import InterceptedCall
from migrated.mfs.modes import ServerMode
from migrated.mfs.protocol.fuse_constants import ROOT_ID
from migrated.mfs.server.caching.invalidation import Invalidator
from migrated.mfs.server.standing.leases import Leases
from migrated.probe.file_users import FileKey, is_used_outside, open_files
from migrated.survey import retry
from migrated.wire.request_socket import lines_from_shim
from omprotocol.alias_finder import AliasFinder
from omprotocol.errors import MosixError

Progress = Callable[[dict[str, Any]], Awaitable[None]]
Sequel = Awaitable[dict[str, Any]]


def install() -> None:
    """Install the import hook for the old names of `migrated`, as importing that package does."""
    AliasFinder("migrated").install()


def read_path(call: InterceptedCall, address: int) -> bytes:
    """The path at `address` in the caller's memory.  Raises OSError, or ValueError if it is too long."""
    try:
        return read_path_argument(call.tid, address)
    except OSError as error:
        if error.errno == errno.ENAMETOOLONG:
            raise ValueError("no path") from error
        raise


class Chain(AncestorChain):
    """An `AncestorChain` without a memory cgroup."""

    def __init__(self, spec: JailSpec, sock: socket.socket, tty_fd: int | None) -> None:
        super().__init__(spec, sock, tty_fd, None)


class JailEvents:
    """A `JailEventQueue` that gives its events as JSON objects."""

    def __init__(
        self, jail: TreeJail, on_mounted: Callable[[TreeJail], None], on_listener: Callable[[int, TreeJail], None]
    ) -> None:
        self._queue = JailEventQueue(jail, on_mounted, on_listener)

    async def next(self) -> dict[str, Any]:
        """Return the next event that is not about a dump."""
        return to_json(await self._queue.next())

    async def expect(self, wanted: str, timeout_s: float) -> dict[str, Any]:
        """Return the next event, which must have this tag.  Raises MosixError, TimeoutError."""
        event = await asyncio.wait_for(self._queue.next(), timeout_s)
        if tag_of(event) != wanted:
            raise failure_of(event, "restore-failed")
        return to_json(event)

    def close(self) -> None:
        """Stop reading."""
        self._queue.close()


class GuestLimits(cgroup_limits.GuestLimits):
    """The cgroups of one jail, given by their directories."""

    create = staticmethod(cgroup_limits.GuestLimits.create)
    of = staticmethod(cgroup_limits.GuestLimits.of)

    def __init__(self, paths: list[str], freezer_parent: str | None = None) -> None:
        super().__init__(groups={path: path for path in paths})
        self.freezer_parent = freezer_parent

    def join(self) -> None:
        """Move the single-threaded caller into each group, or into its `helpers` if it has one.  Raises OSError."""
        for path in self.paths:
            helpers = os.path.join(path, "helpers")
            write_file(helpers if os.path.isdir(helpers) else path, "cgroup.procs", 0)


async def until_settled(is_unsettled: Callable[[Sequence[int]], bool], family: Sequence[int]) -> None:
    """`retry.until_settled`, whose second argument has another name."""
    await retry.until_settled(is_unsettled, family)


class ShimAnswer(msgspec.Struct):
    """An `AnswerLine` with an untyped result."""

    result: dict[str, Any] | None = None
    error: Any = None
    over: bool = False

    @property
    def is_late(self) -> bool:
        """Whether the process had already come home when the shim received the request."""
        return self.result is None and MosixError.from_wire(self.error).code == "at-home"

    def value(self) -> dict[str, Any]:
        """Return the result, or raise the error as MosixError."""
        if self.result is None:
            raise MosixError.from_wire(self.error)
        return self.result


async def ask_shim(
    work_dir: Path, request: dict[str, Any], progress: Progress | None, sequel: Sequel | None = None
) -> ShimAnswer | None:
    """`send_request` with untyped messages.  `sequel` is a second line, which only the shims of 0.1 and 0.2 read."""
    parts = [request | {"has_sequel": sequel is not None}, *([] if sequel is None else [await sequel])]
    sent = "".join(json.dumps(part) + "\n" for part in parts).encode()
    async with contextlib.aclosing(lines_from_shim(work_dir, sent)) as lines:
        async for line in lines:
            answer = json.loads(line)
            if "progress" not in answer:
                return ShimAnswer(answer.get("result"), answer.get("error"), bool(answer.get("over")))
            if progress is not None:
                await progress(answer["progress"])
    return None


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """A `ServerConfig` that is given by flags.

    `writeback`, `posix_acl`, `flush`, `max_readahead` and `request_timeout_s` are ignored: the server has no writeback
    cache, always reports access control lists, and finds out itself whether a close can fail.
    """

    entry_timeout_s: float = 1.0
    attr_timeout_s: float = 1.0
    keep_cache: bool = True
    writeback: bool = False
    posix_acl: bool = True
    flush: bool | None = None
    max_write: int = 256 << 10
    max_readahead: int = 256 << 10
    max_fds: int | None = None
    request_timeout_s: int = 0
    heartbeat_s: float = 5.0
    first_id: int = ROOT_ID
    node: int = 0
    watch: bool = False
    foretold: tuple[str, ...] = ()
    ahead: bool = False
    may_tag_devices: bool = False
    standing: bool = False

    @property
    def mode(self) -> ServerMode:
        """The nearest mode."""
        if self.watch:
            return ServerMode.STANDING if self.standing else ServerMode.BODY
        return ServerMode.CLUSTER if self.ahead else ServerMode.PLAIN

    @property
    def cache_s(self) -> float:
        """The shorter timeout."""
        return min(self.entry_timeout_s, self.attr_timeout_s) if self.keep_cache else 0.0

    writes_behind = property(attrgetter("ahead"))
    watches = property(attrgetter("watch"))
    is_standing = property(attrgetter("standing"))


class GrantOptions(Protocol):
    """What `ServerOptions` has for directory leases."""

    entry_timeout_s: float = 1.0
    attr_timeout_s: float = 1.0
    posix_acl: bool = True


def watch_if_possible(believed_s: float, promises: Leases) -> Invalidator | None:
    """Create an Invalidator, or return None if there is no inotify instance."""
    try:
        return Invalidator(believed_s, promises)
    except OSError:
        return None


def has_other_user(file: FileKey, own: Collection[int], *, only_writers: bool) -> bool:
    """`is_used_outside` for one file."""
    return is_used_outside({file: not only_writers}, own)


def opened_by(pid: int, inode: int) -> dict[FileKey, str]:
    """Those of `open_files` that have this inode number."""
    return {file: link for file, link in open_files(pid).items() if file[1] == inode}
