"""Event counters that count as semaphores (EFD_SEMAPHORE), which CRIU would make anew as plain ones, and those above
32 bits, which it would cut.

It does not write of which kind a counter is: that is put into the images after the dump.  For the restore one is made
here and handed in, which CRIU does for regular files only; so it is one of those in the images from then on.
Source of the numbers: CRIU's images/{core,fdinfo,eventfd,regfile}.proto.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from migrated.images.codec import (
    fields,
    images_of,
    numbers_of,
    read_entries,
    replace_bytes,
    rewrite,
    set_varints,
    tasks,
    write_varint,
)
from migrated.linux import kernel_features
from migrated.linux.syscalls import copy_descriptor

_SEMAPHORE = os.EFD_SEMAPHORE
"""The mark in the flags of a counter, where it would say that nobody may read it, which is never so."""
_REGULAR_KIND, _COUNTER_KIND = 1, 6
_FILES_ID = 2
_FD_ID, _FD_KIND, _FD_NUMBER = 1, 3, 4
_FILE_KIND, _FILE_ID, _FILE_REGULAR, _FILE_COUNTER = 1, 2, 3, 8
_ID, _FLAGS, _OWNER, _COUNT = 1, 2, 3, 4
_REGULAR_POSITION, _REGULAR_OWNER, _REGULAR_NAME = 3, 5, 6
_BYTES = 2


def mark_semaphores(images_dir: str) -> None:
    """Say in the images which counters are semaphores.  The processes of the images are still there, frozen, under the
    numbers they have there.  Raises ValueError, OSError.
    """
    if not _counters(images_dir):
        return
    found = {number for task in tasks(images_dir) for number in _semaphores_of(images_dir, task.pid)}

    def marked(counter: bytes) -> bytes:
        numbers = numbers_of(counter)
        return set_varints(counter, {_FLAGS: numbers[_FLAGS] | _SEMAPHORE}) if numbers[_ID] in found else counter

    rewrite(_files(images_dir), lambda entry: replace_bytes(entry, _FILE_COUNTER, marked))


def make_semaphores(images_dir: str) -> dict[str, int]:
    """Make those that are marked or large: a descriptor, which the caller owns, for each of CRIU's keys.  The restore
    must be given all of them.  Raises ValueError, OSError.
    """
    made: dict[str, int] = {}
    files: dict[int, bytes] = {}
    for number, counter in _counters(images_dir).items():
        numbers = numbers_of(counter)
        if numbers[_FLAGS] & _SEMAPHORE or numbers[_COUNT] >> 32:
            key = f"semaphore:[{number}]"
            made[key] = os.eventfd(0, os.EFD_CLOEXEC | numbers[_FLAGS] & (_SEMAPHORE | os.O_NONBLOCK))
            os.eventfd_write(made[key], numbers[_COUNT])
            owner = next(value for field, _, value in fields(counter) if field == _OWNER and isinstance(value, bytes))
            files[number] = _regular_file(number, numbers[_FLAGS], owner, f"/{key}".encode())
    if files:
        rewrite(_files(images_dir), lambda entry: files.get(numbers_of(entry)[_FILE_ID], entry))
        for table in images_of(images_dir, "fdinfo-"):
            rewrite(table, lambda entry: _as_regular(entry) if numbers_of(entry)[_FD_ID] in files else entry)
    return made


def counts_as_semaphore(pid: int, fd: int) -> bool:
    """Whether this eventfd of a process that stands still is a semaphore.  Raises OSError."""
    words = Path(f"/proc/{pid}/fdinfo/{fd}").read_text().split()
    if kernel_features.has(kernel_features.Feature.EVENTFD_SEMAPHORE_INFO):
        return words[words.index("eventfd-semaphore:") + 1] == "1"
    counter = copy_descriptor(pid, fd)
    try:
        return _reads_one_at_a_time(counter, int(words[words.index("eventfd-count:") + 1], 16))
    finally:
        os.close(counter)


def _reads_one_at_a_time(counter: int, count: int) -> bool:
    """Find it out by reading, for which the count must be 2 or more; that is put back afterwards."""
    added = 2 if count < 2 else 0
    if added:
        os.eventfd_write(counter, added)
    taken = _take(counter)
    if taken < added:
        _take(counter)
    elif taken > added:
        os.eventfd_write(counter, taken - added)
    return taken == 1


def _take(counter: int) -> int:
    """Read without blocking, whatever the flags of the open file are."""
    value = bytearray(8)
    os.preadv(counter, [value], -1, os.RWF_NOWAIT)
    return int.from_bytes(value, "little")


def _files(images_dir: str) -> Path:
    return Path(images_dir, "files.img")


def _counters(images_dir: str) -> dict[int, bytes]:
    """The event counters of the images, by the number of the open file."""
    found = {}
    if _files(images_dir).exists():
        for entry in read_entries(str(_files(images_dir))):
            for number, _, value in fields(entry):
                if number == _FILE_COUNTER and isinstance(value, bytes):
                    found[numbers_of(value)[_ID]] = value
    return found


def _semaphores_of(images_dir: str, pid: int) -> Iterator[int]:
    """The numbers of the open files of `pid` that are semaphores."""
    ids = Path(images_dir, f"ids-{pid}.img")
    if not ids.exists():
        return  # it has ended
    table = Path(images_dir, f"fdinfo-{numbers_of(read_entries(str(ids))[0])[_FILES_ID]}.img")
    for numbers in map(numbers_of, read_entries(str(table))):
        if numbers[_FD_KIND] == _COUNTER_KIND:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it was killed
                if counts_as_semaphore(pid, numbers[_FD_NUMBER]):
                    yield numbers[_FD_ID]


def _regular_file(number: int, flags: int, owner: bytes, name: bytes) -> bytes:
    regular = _numbers({_ID: number, _FLAGS: flags & ~_SEMAPHORE, _REGULAR_POSITION: 0})
    regular += _embedded(_REGULAR_OWNER, owner) + _embedded(_REGULAR_NAME, name)
    return _numbers({_FILE_KIND: _REGULAR_KIND, _FILE_ID: number}) + _embedded(_FILE_REGULAR, regular)


def _as_regular(descriptor: bytes) -> bytes:
    return set_varints(descriptor, {_FD_KIND: _REGULAR_KIND})


def _numbers(values: dict[int, int]) -> bytes:
    return b"".join(write_varint(number << 3) + write_varint(value) for number, value in values.items())


def _embedded(number: int, content: bytes) -> bytes:
    return write_varint(number << 3 | _BYTES) + write_varint(len(content)) + content
