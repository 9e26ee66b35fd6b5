"""The catcher's connections with the placers, and what it knows of their links.

A placer speaks every 0.2 s while it has a waiting process. One that has been silent for SILENT_S gets no further
process until it speaks again.
"""

import contextlib
import socket
import struct
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from migrated.catch.description import JobOwner
from migrated.catch.messages import FromPlacer, OpenHosts, placer_socket
from migrated.catch.packets import PacketChannel
from omdiscd.placement.messages import LinkOutcome, LinkWanted

OPENING_MAX: Final = 4
"""The links of one owner that are opened at a time.  A job that needs one link is usually followed by more."""
LINK_REST_S: Final = 30.0
SILENT_S: Final = 0.8
"""A placer or daemon that an exec waits for speaks every BEAT_S.  After this silence it counts as hung."""
_CREDENTIALS: Final = struct.Struct("=3i")
_DECODER: Final = msgspec.msgpack.Decoder(FromPlacer)


class PlacerEnd:
    """One placer.  `is_late`: it was silent after a deadline, and gets no process until it speaks again."""

    def __init__(self, path: Path, connection: socket.socket, placers: PlacerEnds) -> None:
        self.path = path
        self.owner: JobOwner | None = None
        self.nodes: frozenset[int] = frozenset()
        self.is_late = False
        self.heard_at = 0.0
        self.pid: int = _CREDENTIALS.unpack(
            connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        )[0]
        self.channel: PacketChannel[FromPlacer] = PacketChannel(
            connection, _DECODER, lambda message: placers.heard(self, message), lambda: placers.lost(self)
        )

    def is_silent(self) -> bool:
        """Whether it has said nothing for SILENT_S."""
        self.channel.receive()
        return time.monotonic() - self.heard_at > SILENT_S


class PlacerEnds:
    """`on_message` gets each message of a placer, and None when it is gone.  `ask` sends a request to the daemon."""

    def __init__(
        self,
        run_dir: Path,
        on_message: Callable[[PlacerEnd, FromPlacer | None], None],
        ask: Callable[[LinkWanted], object],
    ) -> None:
        self._run_dir, self._on_message, self._ask = run_dir, on_message, ask
        self._by_path: dict[Path, PlacerEnd] = {}
        self._opening: dict[tuple[JobOwner, int], Path | None] = {}
        """With the socket of the placer, once the daemon has answered."""
        self._failed_until: dict[tuple[JobOwner, int], float] = {}

    def connect_all(self) -> None:
        """Connect to the placers that an earlier catcher has left."""
        pattern = placer_socket(self._run_dir, JobOwner(0, 0))
        for path in pattern.parent.glob(f"*{pattern.suffix}"):
            self._connect(path)

    def of(self, owner: JobOwner) -> list[PlacerEnd]:
        """The owner's placers, as of the last messages that were read."""
        return [placer for placer in self._by_path.values() if placer.owner == owner]

    def open_nodes(self, owner: JobOwner) -> set[int]:
        """The hosts that can start a program of `owner` now, by all that its placers have said so far."""
        for placer in self.of(owner):
            placer.channel.receive()
        return {node for placer in self.of(owner) if not placer.is_late for node in placer.nodes}

    def serving(self, owner: JobOwner, node: int) -> PlacerEnd:
        """The placer for one of the latest `open_nodes`."""
        return next(placer for placer in self.of(owner) if node in placer.nodes and not placer.is_late)

    def has_links(self, owner: JobOwner) -> bool:
        """Whether the owner has a placer, or is getting one."""
        return bool(self.of(owner)) or any(one == owner for one, _ in self._opening)

    def open_some(self, owner: JobOwner, nodes: list[int], now: float, *, for_compilers: bool) -> bool:
        """Have links to the first of `nodes` opened.  Returns whether one of them is being opened."""
        if any(placer.is_late for placer in self.of(owner)):
            return False  # it might be asked for the link
        opening = {node for one, node in self._opening if one == owner}
        for node in nodes:
            is_resting = now < self._failed_until.get((owner, node), 0.0)
            if len(opening) < OPENING_MAX and node not in opening and not is_resting:
                opening.add(node)
                self._opening[owner, node] = None
                self._ask(LinkWanted(owner, node, for_compilers))
        return not opening.isdisjoint(nodes)

    def link_settled(self, outcome: LinkOutcome, now: float) -> None:
        """Take the daemon's answer."""
        key, path = (outcome.owner, outcome.node), placer_socket(self._run_dir, outcome.owner, outcome.placer)
        self._failed_until = {one: until for one, until in self._failed_until.items() if now < until}
        if outcome.is_open:
            self._connect(path)
        if not outcome.is_open or path not in self._by_path:
            self._failed_until[key] = now + LINK_REST_S
        elif self._by_path[path].owner is None:
            self._opening[key] = path  # until the placer has named its links
            return
        self._opening.pop(key, None)

    def heard(self, placer: PlacerEnd, message: FromPlacer) -> None:
        """Handle a message."""
        placer.is_late, placer.heard_at = False, time.monotonic()
        if isinstance(message, OpenHosts):
            placer.owner, placer.nodes = message.owner, frozenset(message.nodes)
            for node in message.nodes:
                self._opening.pop((message.owner, node), None)
        self._on_message(placer, message)

    def lost(self, placer: PlacerEnd) -> None:
        """Handle the end of a connection."""
        del self._by_path[placer.path]
        self._opening = {key: path for key, path in self._opening.items() if path != placer.path}
        self._on_message(placer, None)

    def _connect(self, path: Path) -> None:
        if (known := self._by_path.get(path)) is not None:
            known.channel.receive()  # it may be the connection with a placer that has just ended
        if path not in self._by_path:
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
            with contextlib.suppress(OSError):  # the placer has ended
                connection.connect(str(path))
                self._by_path[path] = PlacerEnd(path, connection, self)
                return
            connection.close()


class OwnerLinks(NamedTuple):
    """The `HostLinks` of one owner."""

    placers: PlacerEnds
    owner: JobOwner
    for_compilers: bool

    def open_nodes(self) -> set[int]:
        """See `PlacerEnds.open_nodes`."""
        return self.placers.open_nodes(self.owner)

    def open_some(self, nodes: list[int], now: float) -> bool:
        """See `PlacerEnds.open_some`."""
        return self.placers.open_some(self.owner, nodes, now, for_compilers=self.for_compilers)
