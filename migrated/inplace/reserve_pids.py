"""Keep other processes from taking the PIDs that new deputies need.

The ids of a tree that is away are reserved while the kernel's counter passes them.  During a restore, the PIDs of the
new children are reserved until each is forked; `id_counter.py` protects that moment.  Source: set_tid in clone(2).
"""

import contextlib
import ctypes
import os
import signal
from collections.abc import Iterable, Iterator

from migrated.linux.libc import syscall_holding_gil
from migrated.linux.procfs import read_proc
from migrated.ptrace.tracee import WAIT_ALL

_SYS_CLONE3 = 435
_SET_TID, _FIELDS = 8, 10  # index of set_tid, and size of struct clone_args, in 64-bit words
AHEAD = 4096
"""More ids than a large build uses between two reports of a host."""
_NEW_MAX = 32
"""How many ids one report may reserve, since each takes a fork."""


class ReservedPids:
    """Reserves each free PID in `pids` with a zombie child of this process. The caller must call `close`."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._held = {pid for pid in pids if _hold(pid)}

    def release(self, pid: int) -> None:
        """Free a reserved PID by reaping its zombie. Blocks briefly."""
        if pid in self._held:
            self._held.remove(pid)
            os.waitpid(pid, WAIT_ALL)

    def close(self) -> None:
        """Free all PIDs that are still reserved."""
        for pid in list(self._held):
            self.release(pid)


class IdsAway(ReservedPids):
    """Keeps home from giving away the ids of the lasting children and threads that a tree has created on its host.

    They were free when the tree left, but home's counter reaches them sooner or later. Close it before a restore.
    """

    def __init__(self) -> None:
        super().__init__(())
        self.reported: set[int] = set()

    def update(self, ids: Iterable[int]) -> None:
        """`ids`: those that the tree has now. Blocks for some milliseconds for each one that the counter is nearing."""
        before, self.reported = self.reported, set(ids)
        lasting = before & self.reported
        near = _nearest(lasting) if lasting else []
        for pid in self._held.difference(near):
            self.release(pid)
        free = [pid for pid in near if not os.path.exists(f"/proc/{pid}")]
        self._held.update(pid for pid in free[:_NEW_MAX] if _hold(pid))

    @property
    def unreserved(self) -> set[int]:
        """The reported ids that no zombie has."""
        return self.reported - self._held

    @contextlib.contextmanager
    def released(self) -> Iterator[None]:
        """Free the ids for the time of the block."""
        held = list(self._held)
        self.close()
        try:
            yield
        finally:
            self._held.update(filter(_hold, held))


def read_counter() -> tuple[int, int]:
    """The id that the kernel has assigned last, and pid_max."""
    last, limit = (int(read_proc("sys/kernel", name, 32)) for name in ("ns_last_pid", "pid_max"))
    return last, limit


def _nearest(ids: Iterable[int]) -> list[int]:
    """Those that the kernel will assign soon, in that order."""
    last, limit = read_counter()
    distances = {pid: (pid - last - 1) % limit for pid in ids if 0 < pid < limit}
    return sorted((pid for pid, distance in distances.items() if distance < AHEAD), key=distances.__getitem__)


@contextlib.contextmanager
def realtime_priority(tid: int, priority: int = 1) -> Iterator[bool]:
    """Give the thread real-time priority within the block. Yields whether that is permitted. Raises OSError."""
    policy, parameters = os.sched_getscheduler(tid), os.sched_getparam(tid)
    with contextlib.ExitStack() as undo:
        is_permitted = False
        with contextlib.suppress(PermissionError):
            os.sched_setscheduler(tid, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(priority))
            undo.callback(os.sched_setscheduler, tid, policy, parameters)
            is_permitted = True
        yield is_permitted


def _hold(pid: int) -> bool:
    wanted, arguments = ctypes.c_int(pid), (ctypes.c_uint64 * _FIELDS)()
    arguments[_SET_TID], arguments[_SET_TID + 1] = ctypes.addressof(wanted), 1
    child = syscall_holding_gil(ctypes.c_long(_SYS_CLONE3), arguments, ctypes.c_long(ctypes.sizeof(arguments)))
    if child == 0:
        os._exit(0)
    if child == pid:
        os.kill(pid, signal.SIGKILL)  # it hangs if another thread had asked for the GIL before the fork
    return bool(child == pid)
