"""What a user can do about each cause for which a run stays at home or comes home, or that nothing would help.

A cause often arrives only as words, inside another: "a run was brought home because ...".  So it is recognised by the
template from which its words were made.  Tests compare the templates with the causes in the source, in both directions.
"""

from __future__ import annotations

import functools
import re
from typing import Final

from balancer.candidates import LOCKED
from balancer.explain import OWN_PROCESSOR
from balancer.prospect import ENDS_SOON
from balancer.returns import WAITED_FOR_PROCESSOR
from balancer.starts import slots
from balancer.starts.lifetimes import BRIEF_RUNS, LAUNCHER
from migrated.core.reasons.placing import NotPlaced
from migrated.core.recall import RULES, Cause
from omprotocol.reason import HOME_HAD_ROOM, UNKNOWN, Reason

NOT_LEARNED: Final = "it used too little CPU time for a move, and was not known to be worth starting elsewhere"
NOTHING: Final = "Nothing would help, short of a change to the program."
PASSING: Final = "Nothing needs to be done: that does not last."
UNEXPLAINED: Final = "No remedy is known. While such a run lasts, mosctl explain PID says more."
_OWN_COPY: Final = "Give each run its own copy of that file."
_AFTER_THE_RUNS: Final = "Let each run write a file of its own, without locks, and merge them afterwards."
_MORE_WORK: Final = "Give each run more work."
_FEWER_CALLS: Final = "Let it compute more for each time that it uses a file, a pipe or a socket."
_MORE_AT_ONCE: Final = "Run more of them at once."
_FEWER: Final = "Run fewer of them at once."
_FULL: Final = "Nothing would help, short of more or faster nodes."
_ADMINISTRATOR: Final = "Only an administrator can change that."
_DOCTOR: Final = "Ask an administrator to run mosctl doctor."
_UPGRADE: Final = "Ask an administrator to upgrade openMosix on all nodes."

_AFTER_RECALL: Final = {
    Cause.MAPPING: _OWN_COPY,
    Cause.MAPPED: _OWN_COPY,
    Cause.IO_URING: "If it can do without one, as Node.js and Julia can, start it with mosrun --no-io-uring.",
    Cause.COMMAND: "Run that command before the job, and pass its result on.",
    Cause.HPC_TREE: "Read the hpc tree before the job, and pass the result on.",
    Cause.CLUSTER_FILES: "Copy its files from /mfs before the job.",
    Cause.MEMORY: _FEWER,
    Cause.INSTRUCTION: "Build it for a processor that all nodes have, or start it with mosrun --portable.",
    Cause.NATIVE: "Name the processor instead, as in -march=x86-64-v3.",
    Cause.PROGRAM_32_BIT: "Use a 64-bit build of that program.",
    Cause.WORKERS: "Nothing needs to be done: its processes can now leave one by one.",
    Cause.ORPHANS: "Let it wait for the processes that it starts.",
    Cause.EXECUTED: "Run that file only after the job that writes it has ended.",
    Cause.MOUNTS: PASSING,
    Cause.NO_POINT: _UPGRADE,
    Cause.NEW_TERMINAL: _UPGRADE,
}
_NOT_PLACED: Final = {
    NotPlaced.START_ONLY_LINKS: "Nothing needs to be done.",
    NotPlaced.START_HOST_FULL: _ADMINISTRATOR,
    NotPlaced.START_HOST_FAILED: _DOCTOR,
    NotPlaced.START_NO_PIDS: _FEWER,
    NotPlaced.START_LIMITED: "Start it outside that cgroup.",
    **dict.fromkeys((NotPlaced.START_LATE, NotPlaced.START_NO_LINK, NotPlaced.START_SLOW), PASSING),
    **dict.fromkeys((NotPlaced.START_ENDED, NotPlaced.START_SIGNAL_PENDING, NotPlaced.START_FILE_CHANGED), PASSING),
}
_BY_WORDS: Final = {
    "it was about to lock a file": _AFTER_THE_RUNS,
    "it was about to use an OFD lock": _AFTER_THE_RUNS,
    "it was about to ask which process holds a lock": _AFTER_THE_RUNS,
    LOCKED: "Start the command with mosrun -l to let it move.",
    slots.HOME_HAS_ROOM: _MORE_AT_ONCE,
    OWN_PROCESSOR: _MORE_AT_ONCE,
    slots.NEWLY_CROWDED: PASSING,
    slots.OLD_LOADS: _FEWER,
    slots.NO_HOSTS: _DOCTOR,
    slots.HOSTS_BUSY: _FULL,
    slots.HOSTS_FAILED: _DOCTOR,
    slots.HOSTS_LACK_MEMORY: "Free some memory on the other nodes.",
    slots.HOSTS_NOT_ALLOWED: "Allow it more nodes. If only those have AVX-512, start it with mosrun --portable.",
    BRIEF_RUNS: _MORE_WORK,
    ENDS_SOON: "Nothing needs to be done.",
    LAUNCHER: "Nothing needs to be done.",
    NOT_LEARNED: _MORE_WORK,
    "its runs wait more on another node": _FEWER_CALLS,
    WAITED_FOR_PROCESSOR: _FULL,
    "it ran slower on node": _FEWER_CALLS,
    "input waited for it that cannot be relayed": NOTHING,
    "it runs several busy processes at once": "Nothing needs to be done: they can leave one by one.",
    "it has children, which move one by one": "Nothing needs to be done.",
    "a move would cost more time than it saves": _MORE_WORK,
    "no other node has clearly more CPU time": _FULL,
    "no other node can take it": _DOCTOR,
    "no other node reports its load": _DOCTOR,
    "no other node accepts programs": _DOCTOR,
    "a move of it failed": _DOCTOR,
    "is to move first": PASSING,
    "being moved first": PASSING,
    "processes have settings of their own": "Set the lock or the nodes once, on their common parent.",
    "it was brought home and": "Remove the cause for which it came home.",
    "ago and rests": PASSING,
    "in openmosix.toml": _ADMINISTRATOR,
    "(stay)": _ADMINISTRATOR,
    "(lstay)": _ADMINISTRATOR,
    "(mosctl start)": _ADMINISTRATOR,
    "balancing is off": _ADMINISTRATOR,
    "the balancer moves no process of this node": _ADMINISTRATOR,
    "it is a system service": _ADMINISTRATOR,
    "it is a service of systemd --user": _ADMINISTRATOR,
    "it belongs to the system": _ADMINISTRATOR,
    "it is a shell on a terminal": "Let it start the work as a program of its own.",
    "it leads a login session": "Start it from a shell, not in place of one.",
    "it is connected to a {kind} server": "Start it without a display and without sound, if it can do without.",
    "it is part of openMosix": "Nothing needs to be done.",
    "it is not using the CPU": "Nothing needs to be done.",
    "no process is busy here": "Nothing needs to be done.",
    "it is suspended until memory is free": _FEWER,
    "this node is being drained": _ADMINISTRATOR,
    "processes stay where they started": _ADMINISTRATOR,
    "no node is known to be less loaded": _FULL,
    "no move lowers the sum": _FULL,
    "is best off here": _FULL,
    "no process has run for a second": _MORE_WORK,
    "is down or does not report its load": _DOCTOR,
    "its host was lost": PASSING,
}
"""Advice by a part of a cause's words.  A field in braces stands for any text."""
_TEMPLATES: Final = {
    **{rule.text: _AFTER_RECALL.get(cause, NOTHING) for cause, rule in RULES.items()},
    **{why.sentence: why.advice or _NOT_PLACED.get(why, NOTHING) for why in NotPlaced},
    **_BY_WORDS,
}


def with_advice(why: str, advice: str = "") -> Reason:
    """The cause `why`, with `advice` or else with what is known to help against it."""
    has_room = why in (slots.HOME_HAS_ROOM, OWN_PROCESSOR)
    return Reason(why, HOME_HAD_ROOM if has_room else UNKNOWN, advice=advice or _advice_for(why))


@functools.lru_cache(maxsize=256)
def _advice_for(why: str) -> str:
    for pattern, advice in _patterns():
        if found := pattern.search(why):
            return advice.format_map(found.groupdict())
    return UNEXPLAINED


@functools.cache
def _patterns() -> list[tuple[re.Pattern[str], str]]:
    """The template with the most words of its own comes first."""
    field = re.compile(r"\\\{(\w+)\\\}")
    templates = [(re.escape(words), advice) for words, advice in _TEMPLATES.items()]
    templates.sort(key=lambda one: -len(field.sub("", one[0])))
    return [(re.compile(field.sub(r"(?P<\1>.+?)", words)), advice) for words, advice in templates]
