"""The resource kinds that serve a placed job at home, in the order of `table`.

The others have no part there: a held process has no such resource, and its body is recalled before it gets one.
"""

from __future__ import annotations

from typing import Final

from migrated.resources.cputime.placer_side import PlacerCpuTime
from migrated.resources.files.placer_side import PlacerFiles
from migrated.resources.identity.placer_side import PlacerIdentity
from migrated.resources.interface.placer_side import PlacerSide
from migrated.resources.locks.placer_side import PlacerLocks
from migrated.resources.names.placer_side import PlacerNames
from migrated.resources.pipes.jobserver_home import PlacerJobserver
from migrated.resources.pipes.placer_side import PlacerPipes
from migrated.resources.signals.placer_side import PlacerSignals
from migrated.resources.tty.placer_side import PlacerTerminal
from migrated.resources.unix.placer_side import PlacerUnix

PLACER_SIDES: Final[tuple[type[PlacerSide], ...]] = (
    PlacerSignals,
    PlacerNames,
    PlacerTerminal,
    PlacerJobserver,
    PlacerPipes,
    PlacerUnix,
    PlacerFiles,
    PlacerLocks,
    PlacerIdentity,
    PlacerCpuTime,
)
