"""Reads the addresses that a system call takes from its thread's memory.  What cannot be read names no address.

Source of the layouts: struct iovec, msghdr and mmsghdr of x86-64.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from migrated.core import memory_uses as uses
from migrated.core.syscall_rules import INT
from migrated.probe.sockets.sent_descriptors import read_memory

_VECTORS_MAX: Final = 1024  # UIO_MAXIOV
_HEADER_WORDS, _ENTRY_BYTES = 5, 64
_STRINGS_MAX, _STRINGS_AT_ONCE = 1 << 20, 512


def nested_addresses(tid: int, number: int, words: Sequence[int]) -> Iterator[int]:
    """The addresses in the structures to which the argument registers `words` point."""
    if number in uses.VECTORED:
        yield from _buffers(tid, words[1], words[2] & INT)
    elif number in uses.WITH_MESSAGE:
        yield from _of_message(tid, words[1])
    elif number in uses.WITH_MESSAGES:
        for index in range(min(words[2] & INT, _VECTORS_MAX)):
            yield from _of_message(tid, words[1] + index * _ENTRY_BYTES)
    elif (position := uses.WITH_STRINGS.get(number)) is not None:
        yield from _strings(tid, words[position])
        yield from _strings(tid, words[position + 1])


def _words(tid: int, address: int, count: int) -> list[int]:
    data = b"" if address >> 62 else read_memory(tid, address, 8 * count)
    return memoryview(data[: len(data) & -8]).cast("Q").tolist()


def _buffers(tid: int, vectors: int, count: int) -> list[int]:
    return _words(tid, vectors, 2 * min(count, _VECTORS_MAX))[::2]


def _of_message(tid: int, address: int) -> list[int]:
    if len(header := _words(tid, address, _HEADER_WORDS)) < _HEADER_WORDS:
        return []
    name, _, vectors, count, control = header
    return [name, vectors, control, *_buffers(tid, vectors, count)]


def _strings(tid: int, array: int) -> Iterator[int]:
    for index in range(0, _STRINGS_MAX, _STRINGS_AT_ONCE):
        pointers = [*_words(tid, array + 8 * index, _STRINGS_AT_ONCE), 0]
        yield from pointers[: (count := pointers.index(0))]
        if count < _STRINGS_AT_ONCE:
            return
