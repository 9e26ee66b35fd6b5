"""Runs omdiscd with probes in its zygote, so that the helpers write a line to TRACE for each event.

A line has three fields, separated by tabs: the kind of event, what it was, and the file that it concerned.  The placer
also profiles itself.  At each SIGUSR2 it writes to PROFILE what it has called since the last one.
"""

import cProfile
import functools
import os
import signal
import struct
import sys
from collections.abc import Callable
from typing import Any

from migrated.core.syscall_table import entry_for
from migrated.daemon import zygote
from migrated.guest.syscall_dispatch import GuestCalls
from migrated.mfs.client.connection import ProxyConnection
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.wire.framing import unpack
from migrated.wire.link import Link
from omdiscd.main import main as daemon_main

TRACE, PROFILE = "/var/tmp/counts.trace", "/var/tmp/counts.profile"
_OPCODES = {number: name for name, number in vars(Opcode).items() if name.isupper()}
_NAME_OFFSETS = {Opcode.LOOKUP: 40, Opcode.UNLINK: 40, Opcode.CREATE: 56}
_REQUEST, _ENTRY_REPLY = struct.Struct("=4xIQQ"), struct.Struct("=4xiQQ")
_LENGTH_BYTES = 4
_paths: dict[int, str] = {1: ""}
"""By FUSE node id."""
_asked: dict[int, str] = {}
"""By request: the path whose node id its reply gives."""


@functools.cache
def _trace_fd() -> int:
    return os.open(TRACE, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)


def _note(kind: str, what: str, path: str = "") -> None:
    os.write(_trace_fd(), f"{kind}\t{what}\t{path!r}\n".encode())


def _take(original: Callable[..., bool], proxy: ProxyConnection, count: int) -> bool:
    request = bytes(proxy.room()[: min(count, 512)])
    opcode, unique, node_id = _REQUEST.unpack_from(request)
    path = _paths.get(node_id, "?")
    if opcode in _NAME_OFFSETS:
        name = os.fsdecode(request[_NAME_OFFSETS[opcode] :].partition(b"\0")[0])
        path = _asked[unique] = "" if node_id == 1 and name.startswith(".openmosix-r") else f"{path}/{name}"
    room_bytes = len(proxy.room())
    result = original(proxy, count)
    if unique in proxy._pending:
        kind = "FUSE requests that wait for home"
    elif len(proxy.room()) != room_bytes:
        kind = "FUSE requests that go home later"
    else:
        kind = "FUSE requests that the proxy answers"
    _note(kind, _OPCODES.get(opcode, str(opcode)), path or "/")
    return result


def _reply(original: Callable[..., None], proxy: ProxyConnection, reply: bytes) -> None:
    error, unique, node_id = _ENTRY_REPLY.unpack(bytes(reply[: _ENTRY_REPLY.size]).ljust(_ENTRY_REPLY.size, b"\0"))
    if (path := _asked.pop(unique, None)) is not None and not error:
        _paths[node_id] = path
    original(proxy, reply)


def _frame(original: Callable[..., None], link: Link, frame: bytes) -> None:
    message = unpack(frame[_LENGTH_BYTES:])
    if type(message).__name__ == "ForJob":
        message = unpack(message.body) if message.body else None
    _note("link messages", "close" if message is None else type(message).__name__)
    original(link, frame)


def _call(original: Callable[..., None], calls: GuestCalls, call: Any) -> None:
    _note("intercepted calls", entry_for(call.number)[0])
    original(calls, call)


def _profiled(main: Callable[[], int]) -> int:
    profile = cProfile.Profile()

    def write(*_signal: object) -> None:
        profile.dump_stats(f"{PROFILE}.new")
        os.rename(f"{PROFILE}.new", PROFILE)
        profile.clear()
        profile.enable()

    signal.signal(signal.SIGUSR2, write)
    os.register_at_fork(after_in_child=profile.disable)
    return profile.runcall(main)


def _wrap(owner: type, name: str, probe: Callable[..., Any]) -> None:
    original = getattr(owner, name)
    setattr(owner, name, lambda *arguments, **options: probe(original, *arguments, **options))


def _run_zygote(main: Callable[[], int] = zygote.main) -> int:
    def warm_up(original: Callable[[], None] = zygote.warm_up) -> None:
        original()  # first, or its made-up messages would be counted
        _wrap(ProxyConnection, "take", _take)
        _wrap(ProxyConnection, "_write", _reply)
        _wrap(Link, "_write", _frame)
        _wrap(GuestCalls, "_dispatch", _call)

    os.register_at_fork(after_in_child=_trace_fd.cache_clear)  # a helper closes what it has inherited
    zygote.warm_up = warm_up
    zygote.SHIMS["placer"] = functools.partial(_profiled, zygote.SHIMS["placer"])
    return main()


if __name__ == "__main__":
    zygote.main = _run_zygote
    sys.exit(daemon_main())
