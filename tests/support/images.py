"""Build CRIU images for tests from CRIU's own messages."""

import struct
from pathlib import Path

from migrated.images.image import frame
from migrated.images.messages import Entry, PstreeEntry

HEADER = b"8 bytes!"


def image_bytes(*entries: Entry) -> bytes:
    return HEADER + b"".join(map(frame, entries))


def write_image(path: Path, *entries: Entry) -> None:
    path.write_bytes(image_bytes(*entries))


def task(pid: int, ppid: int = 0) -> Entry:
    return PstreeEntry(pid=pid, ppid=ppid, pgid=1, sid=1, threads=[pid])


def signal_queue(*signals: int) -> dict[str, object]:
    return {"signals": [{"siginfo": struct.pack("=i", signo).ljust(128, b"\0")} for signo in signals]}
