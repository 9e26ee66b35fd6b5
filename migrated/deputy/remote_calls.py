"""Inject system calls into a deputy to mirror its body: close descriptors, reap a child, set the foreground group."""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator

from migrated.core.errors import ProcessGone
from migrated.core.x86 import Call
from migrated.deputy.create import Deputy, check_is_deputy
from migrated.deputy.exit_delay import DeputyThread, add_zombie, allow_exit, mark_delayed
from migrated.probe.maps import read_stat, read_status
from migrated.ptrace.seize import has_foreign_tracer
from migrated.ptrace.tracee import Tracee
from migrated.ptrace.tty_ioctls import set_foreground
from omprotocol.errors import MosixError


def close_descriptors(pid: int, deputy: Deputy, numbers: Iterable[int]) -> None:
    """Make the deputy close the descriptors `numbers`, skipping closed ones. Blocks for about a millisecond.

    Never raises: a deputy that has exited has closed everything, and one with another tracer keeps them open.
    """
    wanted = [number for number in numbers if number not in deputy.own_fds]

    def close(tracee: Tracee) -> None:
        for number in wanted:
            with contextlib.suppress(MosixError, OSError):
                tracee.call(Call.CLOSE, number)

    _try_in_deputy(pid, deputy, close)


def reap_child(pid: int, deputy: Deputy, child: int) -> None:
    """Make the deputy `pid` reap its exited child `child`. Blocks for about a millisecond; never raises."""
    _try_in_deputy(pid, deputy, lambda tracee: tracee.reap(child, os.WNOHANG))


def delay_exit(deputy: Deputy) -> None:
    """See `migrated.deputy.exit_delay`.  The first call blocks for about a millisecond; never raises."""
    with contextlib.suppress(ProcessGone):
        if read_status(deputy.pid)["TracerPid"] == "0":
            if not mark_delayed(deputy.pid):
                _try_in_deputy(deputy.pid, deputy, add_zombie)
        elif has_foreign_tracer(deputy.pid):  # gdb keeps trying to attach to a zombie
            allow_exit(deputy.pid)


def give_foreground(pid: int, deputy: Deputy, number: int, group: int) -> None:
    """Make `group` the foreground process group of the terminal at the deputy's descriptor `number`.

    Blocks for about a millisecond; never raises.
    """
    _try_in_deputy(pid, deputy, lambda tracee: set_foreground(tracee, number, group))


def run_in_deputy[Result](pid: int, deputy: Deputy, action: Callable[[Tracee], Result]) -> Result:
    """Stop and prepare the deputy, call `action` to inject system calls, and let the deputy continue.

    Blocks for about a millisecond. Raises ProcessGone, TimeoutError, OSError (it has another tracer), and whatever
    `action` raises.
    """
    if read_stat(pid).start_ticks != deputy.start_ticks:  # the deputy has exited and its PID was reused
        raise ProcessGone(pid)
    tracee = DeputyThread(pid)
    try:
        tracee.stop()
        check_is_deputy(deputy)
        tracee.prepare(deputy.site)
        try:
            return action(tracee)
        finally:
            tracee.put_back()
    finally:
        tracee.repeat_stop()
        tracee.detach()


@contextlib.contextmanager
def hurried(pid: int) -> Iterator[None]:
    """Lend the shim's priority to a deputy, or each injected call waits for a processor on a crowded node.

    A child that is forked meanwhile inherits it.  Does nothing where that is not permitted.
    """
    own = before = os.getpriority(os.PRIO_PROCESS, 0)
    with contextlib.suppress(OSError):
        if (before := os.getpriority(os.PRIO_PROCESS, pid)) > own:
            os.setpriority(os.PRIO_PROCESS, pid, own)
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            if before > own == os.getpriority(os.PRIO_PROCESS, pid):
                os.setpriority(os.PRIO_PROCESS, pid, before)


def _try_in_deputy(pid: int, deputy: Deputy, action: Callable[[Tracee], object]) -> None:
    with contextlib.suppress(OSError, MosixError, TimeoutError), hurried(pid):
        run_in_deputy(pid, deputy, action)
