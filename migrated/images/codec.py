"""Reads, and in one place changes, CRIU's images.

A walker for the few fields that migration must know: the tree of tasks, the signals that were pending, the
session a terminal belonged to. Images come from another node, so every length is checked; ValueError says
which file is broken. Field numbers are those of criu 4.2.1, images/{pstree,core,siginfo,tty}.proto.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

HEADER_BYTES = 8  # the common magic and the magic of the kind
_ENTRY_LIMIT_BYTES = 16 << 20
_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_SIGINFO_BYTES = 128
_ONE_BYTE = 0x80
"""Below this a number is its own varint."""

_CORE_TASK, _CORE_THREAD = 3, 5
_TASK_STATE, _STOPPED = 1, 3
_TASK_SHARED_SIGNALS, _THREAD_SIGNALS = 10, 9
_TTY_TYPE, _TTY_SID, _TTY_PGRP = 2, 6, 7
_TTY_LOCKED, _TTY_MODES, _TTY_SIZE = 9, 10, 11
_TERMIOS = (*range(1, 8), *(8,) * 19)
_EXTERNAL = 5


class Task(msgspec.Struct, frozen=True):
    """One process of the dumped tree, with the numbers it had; `threads` holds all its thread ids."""

    pid: int
    ppid: int  # 0 for the root of the tree
    pgid: int
    sid: int
    threads: tuple[int, ...]


def images_of(images_dir: str | Path, kind: str = "") -> list[Path]:
    """The images whose names begin with `kind`.  A glob would compile its pattern anew in every shim."""
    names = (name for name in sorted(os.listdir(images_dir)) if name.startswith(kind) and name.endswith(".img"))
    return [Path(images_dir, name) for name in names]


def tasks(images_dir: str) -> list[Task]:
    """The dumped processes, the root first."""
    found = []
    for entry in read_entries(os.path.join(images_dir, "pstree.img")):
        numbers: dict[int, int] = {}
        threads: list[int] = []
        for number, kind, value in fields(entry):
            if number == 5:
                threads += _repeated(kind, value)
            elif isinstance(value, int):
                numbers[number] = value
        pid = numbers.get(1, 0)
        found.append(Task(pid, numbers.get(2, 0), numbers.get(3, 0), numbers.get(4, 0), tuple(threads) or (pid,)))
    return found


def taken_ids(images_dir: str) -> set[int]:
    """Every number of the PID space that the images use."""
    taken: set[int] = set()
    for task in tasks(images_dir):
        taken.update((task.pid, task.ppid, task.pgid, task.sid, *task.threads))
    return taken - {0}


def pending_signals(images_dir: str, pid: int) -> list[bytes]:
    """The siginfo (128 bytes each) of what was pending for process `pid`: first what was sent to the
    process, in order, then what was sent to its main thread alone. The restored process gets these itself.
    """
    shared: list[bytes] = []
    private: list[bytes] = []
    for entry in read_entries(os.path.join(images_dir, f"core-{pid}.img")):
        for number, _, value in fields(entry):
            if number == _CORE_TASK and isinstance(value, bytes):
                shared += _signals(value, _TASK_SHARED_SIGNALS)
            elif number == _CORE_THREAD and isinstance(value, bytes):
                private += _signals(value, _THREAD_SIGNALS)
    return shared + private


def is_stopped(images_dir: str, pid: int) -> bool:
    """Whether process `pid` was stopped by a signal, or about to be: its copy is sent that signal."""
    parts = fields(first_entry(Path(images_dir, f"core-{pid}.img")))
    task = next((value for number, _, value in parts if number == _CORE_TASK and isinstance(value, bytes)), b"")
    return next(fields(task), None) == (_TASK_STATE, _VARINT, _STOPPED)


def signal_number(siginfo: bytes) -> int:
    """si_signo of a siginfo."""
    return int(struct.unpack_from("=i", siginfo)[0])


def sender_uid(siginfo: bytes) -> int:
    """The user who sent a plain kill, as its siginfo tells; 0 for the kernel's own."""
    code, uid = struct.unpack_from("=i8xI", siginfo, 8)
    return int(uid) if code == 0 else 0


def forget_terminal_session(images_dir: str) -> None:
    """Make the external terminals of the images belong to no session. CRIU refuses to restore one that was the
    controlling one of a session whose leader is not in the tree; the jail's own leader has it instead.  It also
    refuses one that was hung up, and so has told no modes: that gets some.
    """

    def forget(entry: bytes) -> bytes:
        external = (_TTY_TYPE, _VARINT, _EXTERNAL) in fields(entry)
        if external and not any(number == _TTY_MODES for number, _, _ in fields(entry)):
            entry += _zeros(_TTY_LOCKED, _TERMIOS) + _zeros(_TTY_MODES, _TERMIOS) + _zeros(_TTY_SIZE, range(1, 5))
        return set_varints(entry, {_TTY_SID: 0, _TTY_PGRP: 0}) if external else entry

    rewrite(Path(images_dir) / "tty-info.img", forget)


def _zeros(number: int, inner: Sequence[int]) -> bytes:
    """Field `number`: a short message in which these fields are 0."""
    return bytes([number << 3 | 2, 2 * len(inner), *(byte for field in inner for byte in (field << 3, 0))])


def rewrite(path: Path, change: Callable[[bytes], bytes]) -> None:
    """Replace each message of an image that has nothing but messages.  Nothing happens when there is no such image."""
    try:
        raw = path.read_bytes()
    except FileNotFoundError:
        return
    if (changed := rewritten(path.name, raw, change)) != raw:
        path.write_bytes(changed)


def filter_entries(path: Path, is_kept: Callable[[bytes], bool]) -> None:
    """Leave out messages of an image that has nothing but messages."""
    path.write_bytes(filtered(path.name, path.read_bytes(), is_kept))


def filtered(name: str, raw: bytes, is_kept: Callable[[bytes], bool]) -> bytes:
    """The same for the image `raw`, called `name`.  ValueError when it is cut short."""
    kept = filter(is_kept, entries(name, raw))
    return raw[: _header_bytes(name)] + b"".join(struct.pack("<I", len(entry)) + entry for entry in kept)


def rewritten(name: str, raw: bytes, change: Callable[[bytes], bytes]) -> bytes:
    """The image `raw`, called `name`, with each message replaced.  ValueError when it is cut short."""
    changed = [change(entry) for entry in entries(name, raw)]
    return raw[: _header_bytes(name)] + b"".join(struct.pack("<I", len(entry)) + entry for entry in changed)


def rewrite_core(path: Path, change: Callable[[bytes], bytes]) -> bool:
    """Replace the one message of a core image by what `change` makes of it; whether that was anything else."""
    raw = path.read_bytes()
    (length,) = struct.unpack_from("<I", raw, HEADER_BYTES)
    start = HEADER_BYTES + 4
    core = raw[start : start + length]
    changed = change(core)
    if changed == core:
        return False
    temporary = path.with_suffix(".new")
    temporary.write_bytes(raw[:HEADER_BYTES] + struct.pack("<I", len(changed)) + changed + raw[start + length :])
    os.replace(temporary, path)
    return True


def read_entries(path: str) -> list[bytes]:
    """The protobuf messages of an image file. ValueError when it is cut short."""
    with open(path, "rb") as file:
        return entries(os.path.basename(path), file.read())


def first_entry(path: Path) -> bytes:
    """The first message of an image, whatever comes after it.  ValueError when there is none."""
    with path.open("rb") as file:
        head = file.read(HEADER_BYTES + 4)
        if len(head) < HEADER_BYTES + 4:
            raise ValueError(f"{path.name} is cut short")
        return file.read(min(int.from_bytes(head[HEADER_BYTES:], "little"), _ENTRY_LIMIT_BYTES))


def entries(name: str, raw: bytes) -> list[bytes]:
    """The protobuf messages of the image `raw`, called `name`. ValueError when it is cut short."""
    found = []
    at = _header_bytes(name)
    while at < len(raw):
        if at + 4 > len(raw):
            raise ValueError(f"{name} is cut short")
        (length,) = struct.unpack_from("<I", raw, at)
        at += 4
        if length > _ENTRY_LIMIT_BYTES or at + length > len(raw):
            raise ValueError(f"{name} is cut short")
        found.append(raw[at : at + length])
        at += length
    return found


def _header_bytes(name: str) -> int:
    """The inventory alone has no common magic in front."""
    return 4 if name == "inventory.img" else HEADER_BYTES


def fields(message: bytes) -> Iterator[tuple[int, int, int | bytes]]:
    """(field number, wire type, value) of each field; a varint is an int, everything else bytes."""
    at, end = 0, len(message)
    while at < end:
        key, at = (message[at], at + 1) if message[at] < _ONE_BYTE else read_varint(message, at)
        if key & 7 == _VARINT and at < end and message[at] < _ONE_BYTE:  # most of them, by far
            yield key >> 3, _VARINT, message[at]
            at += 1
            continue
        value, at = _value(message, at, key & 7)
        yield key >> 3, key & 7, value


def numbers_of(message: bytes) -> dict[int, int]:
    """The fields of a message that are numbers."""
    return {number: value for number, _, value in fields(message) if isinstance(value, int)}


def set_varints(message: bytes, values: Mapping[int, int]) -> bytes:
    """The message with these varint fields changed where they occur; everything else byte for byte the
    same.
    """
    out = bytearray()
    at = 0
    while at < len(message):
        start = at
        key, after_key = read_varint(message, at)
        _, at = _value(message, after_key, key & 7)
        if key & 7 == _VARINT and key >> 3 in values:
            out += message[start:after_key] + write_varint(values[key >> 3])
        else:
            out += message[start:at]
    return bytes(out)


def replace_bytes(message: bytes, number: int, change: Callable[[bytes], bytes]) -> bytes:
    """The message with the content of its embedded fields `number` changed; everything else byte for byte the same."""
    out = bytearray()
    at = 0
    while at < len(message):
        start = at
        key, after_key = read_varint(message, at)
        value, at = _value(message, after_key, key & 7)
        if key >> 3 == number and isinstance(value, bytes) and key & 7 == _BYTES:
            content = change(value)
            out += message[start:after_key] + write_varint(len(content)) + content
        else:
            out += message[start:at]
    return bytes(out)


def without_field(message: bytes, number: int) -> bytes:
    """The message without its fields `number`; everything else byte for byte the same."""
    out = bytearray()
    at = 0
    while at < len(message):
        start = at
        key, after_key = read_varint(message, at)
        _, at = _value(message, after_key, key & 7)
        if key >> 3 != number:
            out += message[start:at]
    return bytes(out)


def read_varint(raw: bytes, at: int) -> tuple[int, int]:
    """(value, position behind it). ValueError when it does not end within 10 bytes."""
    value = 0
    for index in range(10):
        if at + index >= len(raw):
            break
        byte = raw[at + index]
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return value & (1 << 64) - 1, at + index + 1
    raise ValueError("a number in an image is cut short")


def write_varint(value: int) -> bytes:
    """The varint of 0 <= value < 2**64."""
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def _value(raw: bytes, at: int, kind: int) -> tuple[int | bytes, int]:
    if kind == _VARINT:
        return read_varint(raw, at)
    if kind == _BYTES:
        length, at = read_varint(raw, at)
    elif kind in (_FIXED32, _FIXED64):
        length = 4 if kind == _FIXED32 else 8
    else:
        raise ValueError(f"an image holds a field of unknown kind {kind}")
    if at + length > len(raw):
        raise ValueError("a field in an image is cut short")
    return raw[at : at + length], at + length


def _repeated(kind: int, value: int | bytes) -> list[int]:
    if isinstance(value, int):
        return [value]
    if kind != _BYTES:
        raise ValueError("a list in an image has an unknown form")
    numbers, at = [], 0
    while at < len(value):
        number, at = read_varint(value, at)
        numbers.append(number)
    return numbers


def _signals(message: bytes, queue_field: int) -> list[bytes]:
    found = []
    for number, _, queue in fields(message):
        if number != queue_field or not isinstance(queue, bytes):
            continue
        for _, _, entry in fields(queue):
            if isinstance(entry, bytes):
                found += [info for _, _, info in fields(entry) if isinstance(info, bytes)]
    return [info for info in found if len(info) == _SIGINFO_BYTES]


def read_images(directory: Path) -> dict[str, bytes]:
    """The small images of a dump whose pages went elsewhere, by file name."""
    return {path.name: path.read_bytes() for path in images_of(directory)}
