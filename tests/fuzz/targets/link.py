"""The messages between two shims, with the sections of every resource kind."""

import migrated.registry.table  # noqa: F401 (defines the messages of the resource kinds)
from migrated.wire.framing import LENGTH_BYTES, message_types, pack, sections_of, unpack
from migrated.wire.messages import BadMessage, Hello, Sectioned
from tests.fuzz.inputs import examples


def _seeds() -> list[bytes]:
    messages = [Hello("not UTF-8: \udcff", "token"), *(examples(kind)[0] for kind in message_types())]
    for message in messages:
        for section in sections_of(type(message)) if isinstance(message, Sectioned) else ():
            message.add(examples(section)[0])
    return [pack(message)[LENGTH_BYTES:] for message in messages]


SEEDS = _seeds()


def run(data: bytes) -> bool:
    try:
        message = unpack(data)
    except BadMessage:
        return False
    assert type(unpack(pack(message)[LENGTH_BYTES:])) is type(message)
    return True
