"""Makes the frames of running signal handlers fit home, in a recall.

Other moves wait for such a handler (survey/signal_frames.py), but this one may be what needs the recall.  A frame
counts only if the thread has exactly the signal mask with which one of the process's handlers would have begun there.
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

_ACTION: Final = struct.Struct("=Q16xQ")  # sa_handler, sa_mask
_NEVER_BLOCKED: Final = 1 << signal.SIGKILL - 1 | 1 << signal.SIGSTOP - 1


class HandlerFrames:
    """The frames of one stopped tree.  The methods raise OSError and ProcessGone."""

    def __init__(self) -> None:
        self._before: list[tuple[Tracee, int, bytes]] = []

    def adapt(self, snapshots: Iterable[BodySnapshot], layout: xsave.XsaveLayout) -> None:
        """Convert their vector registers to `layout`, unless that is empty.  Raises Stays if a frame cannot fit."""
        for snapshot in snapshots:
            for thread, frame in _frames(snapshot):
                if any(start <= frame.address < end for start, end in vdso_ranges(snapshot.pid)):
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


def _frames(snapshot: BodySnapshot) -> Iterator[tuple[Tracee, SignalFrame]]:
    actions = {signo: _ACTION.unpack(raw) for signo, raw in snapshot.state.actions.items()}
    blocked = [mask | 1 << signo - 1 for signo, (handler, mask) in actions.items() if handler > signal.SIG_IGN]
    for thread in snapshot.threads:
        assert thread.saved is not None
        mask, top = thread.saved_mask, thread.saved.rsp
        for frame in frames_above(thread.tid, top, snapshot.state.mappings) if mask else ():
            is_whole = 0 < frame.registers_at - top < 1 << 16
            if is_whole and mask != frame.mask and any((frame.mask | one) & ~_NEVER_BLOCKED == mask for one in blocked):
                mask = frame.mask
                yield thread, frame
