"""The static node map: parsing, validation and output of `/etc/openmosix.map`.

Handles the text format (openmosix.map(5)) and the binary records of `admin/config`, for both `setpe` and the daemon.
Pure: the caller passes a function that resolves host names, and no file is opened here.
"""

import itertools
import re
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from ipaddress import IPv4Address

from omprotocol.errors import MosixError
from omprotocol.text_files import UNDECODABLE, place

MAX_NODE = 65535
MAX_ENTRIES = 256
MAX_LINE_CHARACTERS = 512
_LAST_ADDRESS = 0xFFFFFFFF
_AF_INET = 2
_RECORD = struct.Struct("<iHH4s8xi")
"""first id, family, pad, address in network order, unused, count (0 = alias): 24 bytes."""

Resolve = Callable[[str], str | None]
_NUMBER = re.compile(r"-?[0-9]{1,10}", re.ASCII)
_DOTTED = re.compile(r"[0-9.]+", re.ASCII)
"""Text that is meant as an address. It bypasses the resolver, which would read 10.0.1 as 10.0.0.1, and 010 as 8."""


@dataclass(frozen=True, slots=True)
class MapRange:
    """Nodes first..first+count-1 at consecutive addresses."""

    first: int
    address: IPv4Address
    count: int
    line: int = field(default=0, compare=False)

    @property
    def last(self) -> int:
        return self.first + self.count - 1

    @property
    def last_address(self) -> IPv4Address:
        return self.address + (self.count - 1)


@dataclass(frozen=True, slots=True)
class MapAlias:
    """An additional address of a node in the map."""

    node: int
    address: IPv4Address
    line: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class StaticMap:
    """A checked map. Never empty; ranges and aliases in the order of the file, whose name is `source`."""

    ranges: tuple[MapRange, ...]
    aliases: tuple[MapAlias, ...] = ()
    source: str = field(default="", compare=False)

    def address_of(self, node: int) -> IPv4Address | None:
        """The primary address of a node, or None."""
        for entry in self.ranges:
            if entry.first <= node <= entry.last:
                return entry.address + (node - entry.first)
        return None

    def node_at(self, address: IPv4Address) -> int | None:
        """The node that owns this address, also as an alias, or None."""
        for entry in self.ranges:
            if entry.address <= address <= entry.last_address:
                return entry.first + int(address) - int(entry.address)
        for alias in self.aliases:
            if alias.address == address:
                return alias.node
        return None

    def nodes(self) -> Iterator[tuple[int, IPv4Address]]:
        """Every node with its primary address, in the order of the file."""
        for entry in self.ranges:
            for offset in range(entry.count):
                yield entry.first + offset, entry.address + offset

    @property
    def total(self) -> int:
        return sum(entry.count for entry in self.ranges)


def bad_map(message: str, source: str = "", line: int = 0) -> MosixError:
    """The error for a map that is refused as a whole."""
    return MosixError("bad-map", place(source, line) + message, 1)


def parse_map(text: str, resolve: Resolve, source: str = "") -> StaticMap:
    """Read and check a map. Raises MosixError `bad-map` that names the file `source`, the line and the cause."""
    ranges: list[MapRange] = []
    aliases: list[MapAlias] = []
    for number, line in enumerate(text.split("\n"), 1):
        content = line.partition("#")[0].strip()
        if not content:
            continue
        if len(ranges) + len(aliases) >= MAX_ENTRIES:
            raise bad_map(f"Table size too big (max {MAX_ENTRIES} entries): join nodes into ranges", source, number)
        try:
            entry = _entry(content, number, resolve)
        except ValueError as error:
            raise bad_map(str(error), source, number) from None
        if isinstance(entry, MapAlias):
            aliases.append(entry)
        else:
            ranges.append(entry)
    return check_map(StaticMap(tuple(ranges), tuple(aliases), source))


def check_map(table: StaticMap) -> StaticMap:
    """The same map when it is consistent. Raises MosixError `bad-map` otherwise."""
    if not table.ranges:
        raise bad_map("The map is empty: it needs a line such as 1 192.168.0.1 5", table.source)
    for line, mistake in itertools.chain(_wrong_ranges(table), _overlaps(table), _wrong_aliases(table)):
        raise bad_map(mistake, table.source, line)
    return table


def refuse_loopback(table: StaticMap) -> None:
    """Raise MosixError `bad-map` if a node is listed at an address by which no other machine can reach it."""
    for entry in table.ranges:
        address = entry.address
        if address.is_loopback or address.is_multicast or address.is_unspecified:
            kind = "a loopback address" if address.is_loopback else "not the address of a machine"
            message = (
                f"Node {entry.first} is at {address}, which is {kind}: other nodes cannot reach it there. "
                "Write its network address here, or correct its host name in /etc/hosts"
            )
            raise bad_map(message, table.source, entry.line)


def own_node(table: StaticMap, own: IPv4Address) -> int:
    """The number of the node at `own`. Raises MosixError `bad-map` when it is 0.0.0.0 or not listed."""
    if int(own) == 0:
        raise bad_map("My own IP address is 0.0.0.0: give the host name its real address in /etc/hosts", table.source)
    node = table.node_at(own)
    if node is None:
        hint = ": add this machine to the map"
        if own.is_loopback:
            hint += ", and give its host name its real address in /etc/hosts"
        raise bad_map(f"The table is well-formatted, but my IP address ({own}) is not there{hint}", table.source)
    return node


def render_map(table: StaticMap) -> str:
    """The map in the syntax of the file."""
    lines = [f"{entry.first} {entry.address} {entry.count}" for entry in table.ranges]
    lines += [f"{alias.node} {alias.address}      alias" for alias in table.aliases]
    return "\n".join(lines) + "\n"


def pack_map(table: StaticMap) -> bytes:
    """The map as the 24-byte records of `admin/config`."""
    records = [_RECORD.pack(r.first, _AF_INET, 0, r.address.packed, r.count) for r in table.ranges]
    records += [_RECORD.pack(a.node, _AF_INET, 0, a.address.packed, 0) for a in table.aliases]
    return b"".join(records)


def map_of(nodes: list[tuple[int, IPv4Address]]) -> StaticMap | None:
    """The shortest map of single nodes, neighbours joined into ranges; None for no nodes at all."""
    ranges: list[MapRange] = []
    for node, address in sorted(nodes):
        previous = ranges[-1] if ranges else None
        if previous and node == previous.last + 1 and int(address) == int(previous.last_address) + 1:
            ranges[-1] = MapRange(previous.first, previous.address, previous.count + 1)
        else:
            ranges.append(MapRange(node, address, 1))
    return StaticMap(tuple(ranges)) if ranges else None


def _entry(content: str, line: int, resolve: Resolve) -> MapRange | MapAlias:
    """Parse one line of the map. Raises ValueError with the cause."""
    fields = content.split()
    bad_input = f"Bad Table Input: {content[:80]}"
    if UNDECODABLE in content:
        raise ValueError(f"{bad_input} (it has a character that is not UTF-8 outside a comment)")
    if len(content) > MAX_LINE_CHARACTERS or len(fields) != 3:
        raise ValueError(f"{bad_input} (expected three fields with blanks between: node number, address, count)")
    first, host, count = fields[0], fields[1], "0" if fields[2].lower() == "alias" else fields[2]
    if not _NUMBER.fullmatch(first):
        raise ValueError(f"{bad_input} (the first field must be a node number in decimal)")
    if not _NUMBER.fullmatch(count):
        raise ValueError(f"{bad_input} (the third field must be a count of nodes, or the word alias)")
    if int(count) < 0:
        raise ValueError(f"Negative count {count}: the third field is how many nodes the range has")
    dotted = host if _DOTTED.fullmatch(host) else resolve(host)
    if dotted is None:
        raise ValueError(f"Host {host[:80]!r} is not known: correct the name, or put it into /etc/hosts")
    try:
        address = IPv4Address(dotted)
    except ValueError:
        raise ValueError(f"{bad_input} ({dotted[:40]} is not four numbers 0-255 without leading zeros)") from None
    return MapRange(int(first), address, int(count), line) if int(count) else MapAlias(int(first), address, line)


def _wrong_ranges(table: StaticMap) -> Iterator[tuple[int, str]]:
    for entry in table.ranges:
        if entry.first <= 0:
            yield entry.line, f"Node number {entry.first} is not possible: node numbers begin at 1"
        if entry.last > MAX_NODE:
            yield entry.line, f"Node number {entry.last} is above the maximum, {MAX_NODE}"
        if entry.count <= 0:
            yield entry.line, f"Count {entry.count} of node {entry.first} is not possible"
        if int(entry.address) + entry.count - 1 > _LAST_ADDRESS:
            yield entry.line, f"IP addresses wrap around in the range of node {entry.first}"


def _overlaps(table: StaticMap) -> Iterator[tuple[int, str]]:
    for earlier, later in itertools.combinations(table.ranges, 2):
        also = f" (also in line {earlier.line})" if earlier.line else ""
        if (node := max(earlier.first, later.first)) <= min(earlier.last, later.last):
            yield later.line, f"Conflicting node numbers: node {node} is listed twice{also}"
        address = max(earlier.address, later.address)
        if int(address) < min(int(earlier.address) + earlier.count, int(later.address) + later.count):
            yield later.line, f"Conflicting IP ranges: {address} is listed twice{also}"


def _wrong_aliases(table: StaticMap) -> Iterator[tuple[int, str]]:
    seen: dict[IPv4Address, int] = {}
    for alias in table.aliases:
        if table.address_of(alias.node) is None:
            yield alias.line, f"Alias {alias.address} is for node {alias.node}, which is not in the table"
        if any(entry.address <= alias.address <= entry.last_address for entry in table.ranges):
            yield alias.line, f"Alias {alias.address} of node {alias.node} lies inside a range of the table"
        if alias.address in seen:
            yield alias.line, f"Two aliases, of nodes {seen[alias.address]} and {alias.node}, are both {alias.address}"
        seen[alias.address] = alias.node
