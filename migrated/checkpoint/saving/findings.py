"""What a save or a check tells the saver about the job's protection."""

import signal

from migrated.checkpoint.file.records import SavedJob
from migrated.checkpoint.saving.copy_rules import CopyRules
from migrated.checkpoint.saving.surroundings import FoundSurroundings
from omprotocol.checkpoint_save import SaveFindings

_IGNORE = int(signal.SIG_IGN).to_bytes(8, "little")
"""The handler, with which struct sigaction begins."""


def findings(
    job: SavedJob, around: FoundSurroundings, rules: CopyRules, large_files: list[str], notices: list[str]
) -> SaveFindings:
    """`large_files`: a clause for each open file that is too large to be stored."""
    kin = job.states[0].kin
    group = [state for state in job.states if kin[state.pid].group == kin[job.pid].group]
    is_ignored = all(state.actions.get(signal.SIGHUP, b"").startswith(_IGNORE) for state in group)
    gets_hangup = kin[job.pid].has_terminal and not is_ignored
    return SaveFindings([*large_files, *around.unprotected], around.hazards, gets_hangup, rules.limit_bytes, notices)
