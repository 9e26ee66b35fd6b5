"""Makes the frames of running signal handlers fit home, in a return.

Other moves wait for such a handler (survey/signal_frames.py), but this one may be what needs a recall.  A frame is
converted only if the thread has exactly the signal mask with which one of the process's handlers would have begun
there.  A handler with SA_NODEFER leaves no such sign, so a process that has one waits for any other frame to go.
"""

import signal
import struct
from collections.abc import Iterable, Iterator
from typing import Final

from migrated.core import xsave
from migrated.core.reasons.staying import Why
from migrated.inplace.snapshot import BodySnapshot
from migrated.linux.cpuid import this_processor
from migrated.ptrace.tracee import Tracee
from migrated.ptrace.vdso import vdso_ranges
from migrated.resources.interface.errors import Stays
from migrated.survey.signal_frames import SignalFrame, frames_above

_ACTION: Final = struct.Struct("=QQ8xQ")  # sa_handler, sa_flags, sa_mask
_SA_NODEFER: Final = 0x4000_0000
_NEVER_BLOCKED: Final = 1 << signal.SIGKILL - 1 | 1 << signal.SIGSTOP - 1


class HandlerFrames:
    """The frames of one stopped tree.  The methods raise OSError and ProcessGone."""

    def __init__(self) -> None:
        self._before: list[tuple[Tracee, int, bytes]] = []

    def adapt(self, snapshots: Iterable[BodySnapshot], layout: xsave.XsaveLayout, *, converts_registers: bool) -> None:
        """Convert their vector registers to `layout`, unless that is empty.  Raises Stays if a frame cannot fit."""
        for snapshot in snapshots:
            for thread, frame, is_sure in _frames(snapshot):
                is_in_vdso = any(start <= frame.address < end for start, end in vdso_ranges(snapshot.pid))
                if is_in_vdso or (converts_registers and not is_sure):
                    raise Stays(Why.IN_HANDLER())
                if layout:
                    self._convert(thread, frame.registers_at, layout)

    def undo(self) -> None:
        """The tree is to go on here."""
        while self._before:
            thread, address, registers = self._before.pop()
            thread.write(address, registers)

    def _convert(self, thread: Tracee, address: int, layout: xsave.XsaveLayout) -> None:
        registers = thread.read(address, xsave.frame_bytes(thread.read(address, xsave.FXSAVE_BYTES)))
        if (converted := xsave.converted_frame(registers, this_processor().xsave, layout)) is None:
            raise Stays(Why.IN_HANDLER())
        self._before.append((thread, address, registers))
        thread.write(address, converted)


def _frames(snapshot: BodySnapshot) -> Iterator[tuple[Tracee, SignalFrame, bool]]:
    """The frames whose handlers may be running, and whether that is sure."""
    actions = {signo: _ACTION.unpack(raw) for signo, raw in snapshot.state.actions.items()}
    caught = {signo: action for signo, action in actions.items() if action[0] > signal.SIG_IGN}
    blocked = [mask | 1 << signo - 1 for signo, (_, _, mask) in caught.items()]
    has_nodefer = any(flags & _SA_NODEFER for _, flags, _ in caught.values())
    for thread in snapshot.threads:
        assert thread.saved is not None
        mask, top = thread.saved_mask, thread.saved.rsp
        for frame in frames_above(thread.tid, top, snapshot.state.mappings) if mask or has_nodefer else ():
            if mask != frame.mask and any((frame.mask | one) & ~_NEVER_BLOCKED == mask for one in blocked):
                mask = frame.mask
                yield thread, frame, True
            elif has_nodefer:
                yield thread, frame, False
