"""What a user can do about the causes that have no advice of their own: recalls, locks and short runs."""

from __future__ import annotations

from typing import Final

from balancer.candidates import LOCKED
from balancer.lifetimes import BRIEF_RUNS
from migrated.core.recall import Cause
from omprotocol.reason import Reason

_OWN_COPY: Final = "Give each run its own copy of that file."
_AFTER_RECALL: Final[dict[str, str]] = {
    Cause.MAPPING: _OWN_COPY,
    Cause.MAPPED: _OWN_COPY,
    Cause.IO_URING: "If it can do without one, as Node.js and Julia can, start it with mosrun --no-io-uring.",
    Cause.COMMAND: "Run that command before the job, and pass its result on.",
    Cause.HPC_TREE: "Read the hpc tree before the job, and pass the result on.",
    Cause.MEMORY: "Run fewer of them at once.",
    Cause.INSTRUCTION: "Build it for a processor that all nodes have, or start it with mosrun --portable.",
    Cause.NATIVE: "Name the processor instead, as in -march=x86-64-v3.",
}
_UNLOCK: Final = "Start the command with mosrun -l to let it move."
_MORE_WORK: Final = "Give each run more work."


def recall_reason(why: str, cause: str) -> Reason:
    """`cause`: a value of `Cause`, or any other code."""
    return Reason(why, advice=_AFTER_RECALL.get(cause, ""))


def stay_reason(why: str, advice: str = "") -> Reason:
    """`why` is a reason of the balancer or the catcher."""
    return Reason(why, advice=advice or (_UNLOCK if LOCKED in why else _MORE_WORK if BRIEF_RUNS in why else ""))
