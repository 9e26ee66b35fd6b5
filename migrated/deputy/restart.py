"""Turns the deputy of a placed job back into its program, by having it repeat its execve(2).

The deputy still has all that the call passes on, except for its signal mask and its action for SIGCHLD.
"""

import os
import signal
import struct
from collections.abc import Collection, Mapping
from typing import Final

from migrated.catch.description import ProgramStart
from migrated.core.stop_state import is_superseded
from migrated.core.x86 import WORD, Call
from migrated.deputy.channel import unread_signals
from migrated.deputy.create import Deputy, check_is_deputy
from migrated.deputy.inject_fd import inject_descriptor_at
from migrated.images.processes import signal_number
from migrated.ptrace.tracee import Tracee

_PROT_RW, _MAP_PRIVATE_ANONYMOUS = 3, 0x22
_POINTER_BYTES: Final = 8


def restart_program(
    deputy: Deputy, program: ProgramStart, replacements: Mapping[int, list[int]], signals: Collection[int]
) -> None:
    """Start `program` anew in its deputy, which must have no child.  Blocks.

    `replacements`: descriptors of the caller, each with the numbers that it gets in the process.  `signals` reach the
    program before its first instruction, with those that the deputy has not forwarded.  Raises ProcessGone or OSError;
    the process has been killed then.
    """
    tracee = Tracee(deputy.pid, die_with_us=True)
    try:
        tracee.stop()
        check_is_deputy(deputy)
        tracee.prepare(deputy.site)
        unread = [signal_number(info) for info in unread_signals(deputy.pid, deputy)]
        for fd, numbers in replacements.items():
            inject_descriptor_at(tracee, deputy.pid, deputy, fd, dict.fromkeys(numbers, 0))
        is_ignored = program.ignored_signals >> signal.SIGCHLD - 1 & 1
        tracee.write(deputy.stack, struct.pack("Q24x", signal.SIG_IGN if is_ignored else signal.SIG_DFL))
        tracee.call(Call.RT_SIGACTION, signal.SIGCHLD, deputy.stack, 0, 8)
        tracee.call(Call.EXECVE, *_write_call(tracee, program))
        tracee.set_mask(program.blocked_signals)
        newer = set(map(signal_number, tracee.pending(shared=True)))
        for signo in (*signals, *unread):
            if not is_superseded(signo, newer):
                os.kill(deputy.pid, signo)
    except OSError:
        os.kill(deputy.pid, signal.SIGKILL)
        raise
    finally:
        tracee.repeat_stop()
        tracee.detach()


def _write_call(tracee: Tracee, program: ProgramStart) -> tuple[int, int, int]:
    """Put the path, the arguments and the environment into new memory, and return their addresses."""
    words = [*program.arguments, None, *program.environment, None]
    text = b"".join(word + b"\0" for word in (program.path, *words) if word is not None)
    table_bytes = _POINTER_BYTES * len(words)
    table = tracee.call(Call.MMAP, 0, table_bytes + len(text), _PROT_RW, _MAP_PRIVATE_ANONYMOUS, WORD, 0)
    pointers, address = [], table + table_bytes + len(program.path) + 1
    for word in words:
        pointers.append(0 if word is None else address)
        address += 0 if word is None else len(word) + 1
    tracee.write(table, struct.pack(f"{len(pointers)}Q", *pointers) + text)
    return table + table_bytes, table, table + _POINTER_BYTES * (len(program.arguments) + 1)
