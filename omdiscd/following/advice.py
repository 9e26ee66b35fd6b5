"""What a user can do about each cause for which a run stays at home or comes home, or that nothing would help.

The balancer's reasons carry their advice.  This module adds it, by their codes, to recalls and refused starts.
"""

import re
from typing import Final

from balancer.reasons import ADMINISTRATOR, DOCTOR, FEWER_AT_ONCE, PORTABLE_BUILD, NotMoved
from migrated.core.reasons.placing import HOST_LOST, NotPlaced
from migrated.core.reasons.staying import NO_DEBUGGER_FIFO, NO_SHADOW_STACK, Why
from migrated.core.recall import Cause
from omdiscd.migration.recalls import SENT_HOME
from omprotocol.no_remedy import LEAVE_SINGLY, NEXT_LEAVES, NOT_NEEDED, PASSING
from omprotocol.reason import HOME_HAD_ROOM, Reason, as_reason

MOVED_LATER: Final = "A run that lasts longer can be moved afterwards, unless it keeps that state or does so again."
MOVED_INSTEAD: Final = "Give each run more work: a run that lasts longer may be moved instead."
UNEXPLAINED: Final = "No remedy is known. While such a run lasts, mosctl explain PID says more."
_OWN_COPY: Final = "Give each run its own copy of that file."
_AFTER_THE_RUNS: Final = "Let each run write a file of its own, without locks, and merge them afterwards."
_UNSHARED: Final = (
    "Turn the tool's shared memory off, if it has such a setting. In your own code, let workers inherit their input "
    "as ordinary data, and return results through the pool or a pipe. Count progress in the parent, as results "
    "arrive, instead of in a Value."
)

_AFTER_RECALL: Final = {
    Cause.MAPPING: _OWN_COPY,
    Cause.MAPPED: _OWN_COPY,
    Cause.SHARED_MEMORY: _UNSHARED,
    Cause.RECORD_LOCK: _AFTER_THE_RUNS,
    Cause.DATABASE: _AFTER_THE_RUNS,
    Cause.IO_URING: "If it can do without one, as Node.js and Julia can, start it with mosrun --no-io-uring.",
    Cause.COMMAND: "Run that command before the job, and pass its result on.",
    Cause.HPC_TREE: "Read the hpc tree before the job, and pass the result on.",
    Cause.CLUSTER_FILES: "Copy its files from /mfs before the job.",
    Cause.MEMORY: FEWER_AT_ONCE,
    Cause.INSTRUCTION: PORTABLE_BUILD,
    Cause.NATIVE: "Name the processor instead, as in -march=x86-64-v3.",
    Cause.PROGRAM_32_BIT: "Use a 64-bit build of that program.",
    Cause.WORKERS: LEAVE_SINGLY,
    Cause.ORPHANS: "Let it wait for the processes that it starts.",
    Cause.EXECUTED: "Run that file only after the job that writes it has ended.",
    Cause.MOUNTS: PASSING,
    Cause.NO_PID: PASSING,
    Cause.NEXT_COMMAND: NEXT_LEAVES,
}
_NOT_PLACED: Final = {
    NotPlaced.START_ONLY_LINKS: NOT_NEEDED,
    NotPlaced.START_PRIVILEGED: "Use a program without those privileges, since a host grants none.",
    NotPlaced.START_HOST_FULL: ADMINISTRATOR,
    NotPlaced.START_HOST_FAILED: DOCTOR,
    NotPlaced.START_NO_PIDS: FEWER_AT_ONCE,
    NotPlaced.START_CONFINED: "Start it outside the container or sandbox, whose processes never leave home.",
    NotPlaced.START_LIMITED: "Start it outside that cgroup.",
    **dict.fromkeys((NotPlaced.START_LATE, NotPlaced.START_NO_LINK, NotPlaced.START_SLOW), PASSING),
    **dict.fromkeys((NotPlaced.START_ENDED, NotPlaced.START_SIGNAL_PENDING, NotPlaced.START_FILE_CHANGED), PASSING),
}
_BY_CODE: Final[dict[str, str]] = {
    **{cause: _AFTER_RECALL.get(cause, MOVED_LATER) for cause in Cause},
    **{why.code: _NOT_PLACED.get(why, MOVED_INSTEAD) for why in NotPlaced},
    **dict.fromkeys(SENT_HOME, ADMINISTRATOR),
    "input": MOVED_LATER,
    HOST_LOST.code: PASSING,
}
_INSPECTS: Final = "inspect processes"
_BY_CALL: Final = {
    **dict.fromkeys(("lock a file", "use an OFD lock", "ask which process holds a lock"), _AFTER_THE_RUNS),
    "open a FIFO": f"Use a pipe made with | instead. {NO_DEBUGGER_FIFO}",
    "enable a shadow stack": NO_SHADOW_STACK,
    _INSPECTS: "Turn that off. To see whether a process lives, kill -0 works on any node.",
}
"""The shim protocol has one cause for most system calls, and tells them apart by these names."""
_PROCESS_FILE: Final = re.compile(r"use /proc(/\d+(/stat|/fd)?)?/?")


def with_advice(why: str) -> Reason:
    """The cause `why`, with its own advice or else with what is known to help against it."""
    cause = as_reason(why)
    text, name = cause.sentence, str(cause.details.get("name"))
    if _PROCESS_FILE.fullmatch(name):  # a PID says nothing once the command has ended
        text, name = text.replace(name, _INSPECTS), _INSPECTS
    by_call = (advice for call, advice in _BY_CALL.items() if name.startswith(call))
    own = "" if cause.code == Why.SHARED_MEMORY.code else cause.advice  # a move of the whole tree spreads nothing
    advice = own or next(by_call, _BY_CODE.get(cause.code, UNEXPLAINED))
    code = HOME_HAD_ROOM if cause.code == NotMoved.OWN_PROCESSOR.code else cause.code
    return Reason(text, code, cause.details, advice=advice)
