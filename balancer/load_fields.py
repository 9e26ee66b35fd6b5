"""The named fields of a load entry, and the extension that carries them beside a load vector.

The vector itself cannot grow, because a node rejects any other length, and gossip must work during an upgrade.

An entry keeps its fields as the bytes that its node encoded, a msgpack map, so fields of a later release are passed on.
The extension is a msgpack list of (positions, fields), where bit N of `positions` stands for the Nth entry of the
vector. Entries with equal fields share one item.

If an entry arrives without fields, the last ones of that node count until they are 120 s old or the node restarts.
Malformed fields are all unknown, but the load still counts. Fields that do not fit into the extension are left out,
never those of the sender. A full vector gives up as many as six of its entries for the extension.
"""

import functools
from collections.abc import Sequence
from typing import Annotated

import msgspec

from balancer.topology import Topology
from balancer.vector import Aged

MAX_FIELDS_BYTES = 128
"""The encoded fields of one entry."""
MAX_EXTENSION_BYTES = 256
_MAX_POSITIONS = 63

_Item = tuple[Annotated[int, msgspec.Meta(ge=0)], Annotated[bytes, msgspec.Meta(max_length=MAX_FIELDS_BYTES)]]
_decode_items = msgspec.msgpack.Decoder(list[_Item]).decode


class LoadFields(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a node says beside its load. None means unknown, and is the default of every field.

    A field keeps its name and type for ever. Its value should be common to many nodes, or few entries fit an extension.
    """

    starts_programs: bool | None = None  # it accepts programs that are placed at exec
    processor_model: int | None = None  # a checksum; nodes with the same one compile the same code for -march=native
    limits_cpus: bool | None = None  # its guests may use only the processors that it announces, though it has more
    topology: Topology | None = None


UNKNOWN = LoadFields()


@functools.lru_cache(maxsize=16)
def encode_fields(fields: LoadFields) -> bytes:
    """The value for `LoadEntry.fields`. Raises ValueError if it exceeds MAX_FIELDS_BYTES."""
    data = msgspec.msgpack.encode(fields)
    if len(data) > MAX_FIELDS_BYTES:
        raise ValueError(f"the fields of a load entry take {len(data)} bytes, and {MAX_FIELDS_BYTES} fit")
    return data


@functools.lru_cache(maxsize=256)
def decode_fields(data: bytes) -> LoadFields:
    """The fields that this release knows; all unknown if `data` is malformed."""
    try:
        return msgspec.msgpack.decode(data, type=LoadFields)
    except msgspec.DecodeError, UnicodeDecodeError:
        return UNKNOWN


def encode_extension(entries: Sequence[Aged]) -> bytes:
    """The extension for a vector of `entries`. If not all fields fit, those of the first entries are sent."""
    positions: dict[bytes, int] = {}
    for position, (entry, _) in enumerate(entries[:_MAX_POSITIONS]):
        if entry.fields:
            positions[entry.fields] = positions.get(entry.fields, 0) | 1 << position
    items = [(bits, fields) for fields, bits in positions.items()]
    while len(data := msgspec.msgpack.encode(items)) > MAX_EXTENSION_BYTES:
        items.pop()
    return data if items else b""


def with_extension(entries: Sequence[Aged], extension: bytes) -> tuple[Aged, ...]:
    """The entries of a vector with their fields. An empty or malformed extension leaves them without."""
    try:
        items = _decode_items(extension) if 0 < len(extension) <= MAX_EXTENSION_BYTES else []
    except msgspec.DecodeError:
        items = []
    found = list(entries)
    for bits, fields in items:
        for position, (entry, age_s) in enumerate(entries):
            if bits >> position & 1:
                found[position] = msgspec.structs.replace(entry, fields=fields), age_s
    return tuple(found)
