"""What a save or a check tells the saver about the job's protection."""

from __future__ import annotations

import signal
from typing import Any

from migrated.checkpoint.file.records import SavedJob
from migrated.checkpoint.saving.copy_rules import CopyRules
from migrated.checkpoint.saving.surroundings import FoundSurroundings

_IGNORE = int(signal.SIG_IGN).to_bytes(8, "little")
"""The handler, with which struct sigaction begins."""


def outlook(job: SavedJob, around: FoundSurroundings, rules: CopyRules, large_files: list[str]) -> dict[str, Any]:
    """`unprotected` and `shared` are clauses.  `gets_hangup`: the end of its terminal would reach a process."""
    kin = job.states[0].kin
    group = [state for state in job.states if kin[state.pid].group == kin[job.pid].group]
    is_ignored = all(state.actions.get(signal.SIGHUP, b"").startswith(_IGNORE) for state in group)
    return {
        "unprotected": [*large_files, *around.unprotected],
        "shared": around.hazards,
        "gets_hangup": kin[job.pid].has_terminal and not is_ignored,
        "copy_limit_bytes": rules.limit_bytes,
    }
