"""The plan of a return in place: for each descriptor of the body, the deputy's own or one that the shim injects."""

import os

from migrated.deputy.stops import BodyStop
from migrated.home.remote_session import file_server_of
from migrated.home.state import HomeState
from migrated.inplace.new_children import NewChildren
from migrated.inplace.restore_process import InPlaceRestore
from migrated.inplace.restore_tree import TreeRestore
from migrated.inplace.shared_descriptions import first_holders, mark_unshared
from migrated.inplace.status_flags import merged_flags
from migrated.memory.node_memory import free_bytes
from migrated.probe.fds import read_descriptors
from migrated.probe.status import state_of
from migrated.probe.tree import Survey
from migrated.resources.interface.return_side import ProcessReturn, Return, ReturnSide
from omprotocol.errors import MosixError


def forked_on_host(home: HomeState, back: Return) -> list[int]:
    """The returning processes, living or zombie, that were forked on the host."""
    zombies, living = back.captured.zombies, [state.pid for state in back.states]
    originals = [*home.originals.descendants.from_home, *home.originals.descendants.zombies]
    for pid in originals:
        if pid not in zombies and pid not in living:
            home.descendant_gone(pid)  # the message about it may still be queued
    return [pid for pid in living if pid not in home.deputies] + [pid for pid in zombies if pid not in originals]


def end_outdated_deputies(home: HomeState, back: Return) -> None:
    """End the deputies that were made at a fork and that the restore does not use.

    A recovery point lacks the children of later forks.  A zombie whose deputy has been killed gets a new one.
    """
    living = {state.pid for state in back.states}
    for pid in home.originals.descendants.forked.keys() - living:
        if pid not in back.captured.zombies or state_of(pid) in "ZX":
            home.originals.descendants.body_gone(pid, home.deputies)


def check_room(home: HomeState, back: Return) -> None:
    """Raise MosixError if a tree that takes more memory in place than it does now does not fit."""
    forked = back.states[0].forked
    if forked.would_multiply and forked.in_place_bytes > (free := free_bytes()):
        sizes = f"it needs {forked.in_place_bytes >> 20} MB, and its home has {free >> 20} MB free"
        raise MosixError("no-memory", f"Process {home.pid} goes on where it is: {sizes}.")


def plan_restore(home: HomeState, back: Return, sides: list[ReturnSide], new_children: NewChildren) -> TreeRestore:
    """Plan the restore of a tree in which every process has a deputy.  Raises OSError, ProcessGone."""
    deputies, kin = home.deputies | new_children.deputies, back.states[0].kin
    states = sorted(back.states, key=lambda state: state.pid in new_children.deputies)
    inherited = first_holders(states, new_children.deputies)
    surveys = {one.facts.pid: one for one in home.tree.all_processes}
    present = {state.pid: read_descriptors(state.pid) for state in states}
    mark_unshared(states, present)
    tree = []
    shared: dict[int, dict[int, tuple[int, int]]] = {}
    for state in states:
        pid, original = state.pid, surveys[new_children.ancestors.get(state.pid, state.pid)]
        shared[pid] = {file.fd: inherited[pid, file.fd] for file in state.files if (pid, file.fd) in inherited}
        files = [file for file in state.files if file.fd not in shared[pid]]
        tree.append(ProcessReturn(state, original, present[pid], files, inherited, _relayed(home, back, original)))
    back.sides = sides
    for side in sides:
        side.match(tree)
    restores = {}
    for process in tree:
        _keep_home_flags(process)
        _replace_missing(process, back)
        pid = process.state.pid
        restores[pid] = InPlaceRestore(
            pid,
            deputies[pid],
            process.state,
            process.kept,
            process.injected,
            file_server_of(home),
            process.locks,
            process.mapped,
            shared[pid],
        )
    ended = {pid: (deputies[pid], status) for pid, status in back.captured.zombies.items() if pid in deputies}
    followed = {pid for pid, stop_state in home.originals.stop_states.items() if stop_state.follows_body}
    stops = {one.pid: BodyStop(one.stop_signal, kin[one.pid].is_stop_told, one.pid in followed) for one in states}
    return TreeRestore(restores, ended, kin, new_children.ancestors, stops)


def _relayed(home: HomeState, back: Return, original: Survey) -> dict[str, int]:
    """For each relay: its /proc/PID/fd link in the body -> the deputy's descriptor for it."""
    numbers = {relay.number: relay.numbers.get(original.facts.pid) for relay in home.relays.relays}
    return {link: fds[0] for number, link in back.captured.links.items() if (fds := numbers.get(number))}


def _replace_missing(process: ProcessReturn, back: Return) -> None:
    for file in process.files:
        is_missing = file.link not in process.kept and file.fd not in process.injected
        if is_missing and (ours := back.replacement(process, file)) is not None:
            process.injected[file.fd] = ours


def _keep_home_flags(process: ProcessReturn) -> None:
    """Merge into the body's file status flags the changes that processes at home have made to shared open files."""
    departed = {entry.fd: entry for entry in process.original.descriptors}
    here = {entry.fd: entry for entry in process.present}
    for file in process.state.files:
        number = process.kept.get(file.link, file.fd)
        before, after = departed.get(number), here.get(number)
        if before is None or after is None or before.access != file.flags & os.O_ACCMODE:
            continue
        if file.link in process.kept or before.inode == file.inode:
            file.flags = merged_flags(before.flags, after.flags, file.flags)
