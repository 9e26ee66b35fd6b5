"""What the images say about the dumped processes: their tree, their pending signals, and whether they were stopped.

Functions that read images raise ValueError for a broken one, and OSError.
"""

import struct
from pathlib import Path

import msgspec

from migrated.images.image import read, read_first
from migrated.images.messages import Entry

_SIGINFO_BYTES = 128
_TASK_STOPPED = 3  # CRIU's compel/include/uapi/task-state.h


class Task(msgspec.Struct, frozen=True):
    """One process of the dumped tree, with the ids it had; `threads` holds all its thread ids."""

    pid: int
    ppid: int  # 0 for the root of the tree
    pgid: int
    sid: int
    threads: tuple[int, ...]


def tasks(images_dir: str) -> list[Task]:
    """The dumped processes, the root first."""
    return [
        Task(entry.pid, entry.ppid, entry.pgid, entry.sid, tuple(entry.threads) or (entry.pid,))
        for entry in read(Path(images_dir, "pstree.img"))
    ]


def taken_ids(images_dir: str) -> set[int]:
    """Every process, thread, group and session id that the images use."""
    taken: set[int] = set()
    for task in tasks(images_dir):
        taken.update((task.pid, task.ppid, task.pgid, task.sid, *task.threads))
    return taken - {0}


def core_path(images_dir: str, tid: int) -> Path:
    """The core image of a thread.  That of a main thread also describes the process, in `tc`."""
    return Path(images_dir, f"core-{tid}.img")


def pending_signals(images_dir: str, pid: int) -> list[bytes]:
    """The siginfo (128 bytes each) of the signals pending for process `pid`, which the restore queues again.

    Those sent to the process come first, in order, then those sent to its main thread alone.
    """
    return queued_signals(read_first(core_path(images_dir, pid)))


def queued_signals(core: Entry) -> list[bytes]:
    """Like `pending_signals`, from the entry of a core image."""
    queued = (*core.tc.signals_s.signals, *core.thread_core.signals_p.signals)
    return [entry.siginfo for entry in queued if len(entry.siginfo) == _SIGINFO_BYTES]


def is_stopped(images_dir: str, pid: int) -> bool:
    """Whether process `pid` was stopped by a signal, or about to be.  The restore sends that signal again."""
    return bool(read_first(core_path(images_dir, pid)).tc.task_state == _TASK_STOPPED)


def signal_number(siginfo: bytes) -> int:
    """si_signo of a siginfo."""
    return int(struct.unpack_from("=i", siginfo)[0])


def sender_uid(siginfo: bytes) -> int:
    """si_uid of a signal sent by kill(2); 0 for any other."""
    code, uid = struct.unpack_from("=i8xI", siginfo, 8)
    return int(uid) if code == 0 else 0
