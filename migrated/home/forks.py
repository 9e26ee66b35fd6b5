"""Forks a deputy for each child that a moved tree is about to fork on its host, and follows changes of its group."""

import logging
import os
from typing import Final

from migrated.core.x86 import Call
from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import hurried, run_in_deputy
from migrated.home.state import HomeState
from migrated.inplace.fork_deputy import fork_empty_deputy
from migrated.inplace.sessions import has_terminal
from migrated.ptrace.tracee import InjectedCallFailed, Tracee
from migrated.wire.fork_messages import ForkAnswer, ForkWanted, GroupWanted
from omprotocol.errors import MosixError

_log = logging.getLogger(__name__)
FORKED_MAX: Final = 256
"""Each takes three descriptors of the shim.  A tree with more children comes home."""


def answer_fork(home: HomeState, request: ForkWanted | GroupWanted) -> ForkAnswer:
    """Do in the deputies what the body is about to do.  Blocks for a few milliseconds; never raises."""
    deputies = home.all_deputies
    caller = request.parent if isinstance(request, ForkWanted) else request.caller
    try:
        if caller in deputies and isinstance(request, ForkWanted):
            if request.has_terminal and not has_terminal(caller):  # only a fork passes it on, so that must be at home
                return ForkAnswer()
            return _fork(home, deputies[caller])
        if caller in deputies and isinstance(request, GroupWanted):
            return _change_group(home, deputies[caller], request.arguments)
    except (OSError, MosixError, TimeoutError, OverflowError) as error:
        _log.info("home.no_child_deputy", extra={"pid": caller, "why": str(error)})
    return ForkAnswer()


def _fork(home: HomeState, parent: Deputy) -> ForkAnswer:
    descendants = home.originals.descendants
    if len(descendants.forked) >= FORKED_MAX or home.request.fills_deputies:
        return ForkAnswer()
    home.remote_children.exist = True
    if home.is_away:
        home.remote_children.ensure_proxy()  # the successor, should the root be killed
    with hurried(parent.pid):
        child = fork_empty_deputy(parent)
        descendants.add_forked(child, home.work_dir)
        descendants.forward_signals_of(parent.pid)  # one for the whole group must not miss the child
    os.setpriority(os.PRIO_PROCESS, child.pid, os.getpriority(os.PRIO_PROCESS, parent.pid))
    home.settings.begin(child.pid)
    return ForkAnswer(child.pid, child.start_ticks)


def _change_group(home: HomeState, caller: Deputy, arguments: tuple[int, int] | None) -> ForkAnswer:
    """The group and session of a process that has left home are part of the job's description, and cannot change."""
    descendants = home.originals.descendants
    target, group = arguments or (caller.pid, 0)
    if target not in descendants.forked:
        is_vain = target not in home.deputies or os.getpgid(target) == (group or target)
        return ForkAnswer(caller.pid if is_vain else 0)

    def change(deputy: Tracee) -> None:
        try:
            deputy.call(Call.SETPGID, *arguments) if arguments else deputy.call(Call.SETSID)
        except InjectedCallFailed:
            return  # it fails on the host too
        descendants.note_group(target)

    run_in_deputy(caller.pid, caller, change)
    return ForkAnswer(target)
