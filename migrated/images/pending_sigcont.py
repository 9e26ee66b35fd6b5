"""A SIGCONT that waits in the images is taken out, to be sent to the complete copy.

The copy would send it to itself while CRIU traces it.  That stops it for a moment, and CRIU gives up the restore.
Source of the numbers: CRIU's images/core.proto and siginfo.proto.
"""

from __future__ import annotations

import signal
import struct
from functools import partial

from migrated.images.codec import fields, images_of, replace_bytes, rewrite_core, signal_number, tasks, write_varint

_QUEUES = {3: 10, 5: 9}  # in the part of the process, in that of the thread
_BEGINNING = b"\x0a\x80\x01" + struct.pack("i", signal.SIGCONT)  # field 1, of 128 bytes


def take_continues(images_dir: str) -> dict[int, bytes]:
    """Returns the siginfo by process.  Raises ValueError, OSError."""
    taken: dict[int, bytes] = {}

    def queue(pid: int, message: bytes) -> bytes:
        kept = b""
        for number, kind, entry in fields(message):
            if not isinstance(entry, bytes):
                raise ValueError("a queue of signals has an unknown form")
            info = next((info for _, _, info in fields(entry) if isinstance(info, bytes)), bytes(4))
            if signal_number(info) == signal.SIGCONT:
                taken[pid] = info
            else:
                kept += write_varint(number << 3 | kind) + write_varint(len(entry)) + entry
        return kept

    def core(pid: int, message: bytes) -> bytes:
        if _BEGINNING in message:  # hardly ever: the others are not taken apart
            for part, number in _QUEUES.items():
                message = replace_bytes(
                    message, part, partial(replace_bytes, number=number, change=partial(queue, pid))
                )
        return message

    processes = {tid: task.pid for task in tasks(images_dir) for tid in task.threads}
    for path in images_of(images_dir, "core-"):
        tid = int(path.stem.removeprefix("core-"))
        rewrite_core(path, partial(core, processes.get(tid, tid)))  # the threads of who has ended are any numbers
    return taken
