"""What a family that comes home in place gets back of what it has open: its own descriptors, or copies of ours."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping

from migrated.core.ip_packets import UDP
from migrated.deputy.stops import Stop
from migrated.home.offsets import rightful_offset
from migrated.home.remote_session import file_server_of, has_locked_here
from migrated.home.return_fifos import FifoEnds
from migrated.home.state import HomeState
from migrated.inplace.new_children import Newborns
from migrated.inplace.restore_process import Refill
from migrated.inplace.restore_tree import FamilyRefill
from migrated.inplace.shared_descriptions import first_holders, mark_parted, with_first_holder
from migrated.inplace.snapshot import BodyState
from migrated.linux.socket_options import Option, set_options
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.socket_state import REFUSED, OpenSocket
from migrated.probe.tree import Survey, inner_pipes
from migrated.ptrace.process_state import OpenFile
from migrated.resources.files.deleted_return import NamelessFiles
from migrated.resources.files.status_flags import rightful_flags
from migrated.resources.inet.inherited import KeptSocket
from migrated.resources.inet.refused_connects import call_in_vain
from migrated.resources.locks.taken_remotely import TakenLock
from migrated.resources.pipes.internal import End, kept_pipes, resize_at, throw_away
from migrated.resources.tty.internal_ptys import pair_own_terminals
from migrated.resources.unix.internal import OwnChannels
from migrated.wire.messages import Captured


class OwnThings:
    """What a family has that nobody else has, for its homecoming; `close` it afterwards."""

    def __init__(self, shim: HomeState, captured: Captured, states: list[BodyState]) -> None:
        """Raises OSError."""
        self.channels = OwnChannels(captured.own_pipes, captured.own_sockets, shim.user)
        self.sockets: list[tuple[socket.socket, OpenSocket, list[Option], int]] = []
        self.fifos = FifoEnds(shim, captured, (file for state in states for file in state.files))
        self.kept: list[tuple[KeptSocket, list[Option]]] = []
        self.files = NamelessFiles(shim.pid, file_server_of(shim), states, captured.own_memory)

    def set_sockets(self) -> None:
        """Have its TCP and UDP sockets be as the body has set them.  The network has no use for them then.

        Raises OSError.
        """
        for kept, options in self.kept:
            kept.set_like(options)
        for sock, found, options, flags in self.sockets:
            if found.protocol == UDP and found.remote[1]:
                sock.connect(found.remote)
            if found.state == REFUSED:
                call_in_vain(sock)
            set_options(sock, options)
            os.set_blocking(sock.fileno(), not flags & os.O_NONBLOCK)

    def close(self) -> None:
        """Drop our own descriptors."""
        self.channels.close()
        self.fifos.close()
        self.files.close()


Present = Mapping[int, list[Descriptor]]
"""What each original has open now, by PID."""


def born_away(shim: HomeState, captured: Captured, states: list[BodyState]) -> list[int]:
    """Those of the family, living or ended, of whom there is nothing at home."""
    for pid in shim.family.pids:
        if pid not in captured.zombies and all(state.pid != pid for state in states):
            shim.member_gone(pid)  # the word of it may still be on its way
    living = [state.pid for state in states if state.pid not in shim.hollows]
    return living + [pid for pid in captured.zombies if pid not in shim.family.pids]


def family_reasons(shim: HomeState, captured: Captured) -> list[str]:
    """What speaks against a refill, whatever the deputies are like."""
    reasons = ["System V objects"] if captured.system_v else []
    if captured.devices is not None and captured.devices.instead:
        reasons.append("it remembers the device numbers that its files had on its host")
    if has_locked_here(shim):
        reasons.append("it has locked a file behind its deputy")
    reasons += shim.relays.reasons_against_return(captured.unread)
    return reasons + ([f"{captured.calls} calls wait for it to accept them"] if captured.calls else [])


def family_refill(
    shim: HomeState,
    captured: Captured,
    states: list[BodyState],
    locks: list[TakenLock],
    own: OwnThings,
    newborns: Newborns,
) -> FamilyRefill:
    """The refill of a family all of whom have a deputy.

    `own`: what nobody else has.  Raises OSError, ProcessVanished.
    """
    assert shim.survey is not None
    hollows, kin = shim.hollows | newborns.hollows, states[0].kin
    states = sorted(states, key=lambda state: state.pid in newborns.hollows)
    inherited = first_holders(states, newborns.hollows)
    locks = [with_first_holder(one, inherited) for one in locks]
    founds = {found.facts.pid: found for found in shim.survey.everyone}
    present = {state.pid: read_descriptors(state.pid) for state in states}
    mark_parted(states, present)
    kept = _kept_pipes(present, shim.survey.inner_pipes, captured, states)
    refills = {}
    for state in states:
        pid, original = state.pid, founds[newborns.ancestors.get(state.pid, state.pid)]
        shared = {file.fd: inherited[pid, file.fd] for file in state.files if (pid, file.fd) in inherited}
        files = [file for file in state.files if file.fd not in shared]
        logs = shim.files.gifts(files)
        _keep_home_offsets(shim, original, present[pid], state)
        relays = _relays_at_home(shim, original, captured, state, kept, own)
        _keep_home_flags(original, present[pid], state, relays)
        others = [file for file in files if file.link not in relays or own.fifos.is_other_end(file)]
        gifts = _gifts(shim, captured, others, original.facts.pid, present[pid], own) | logs
        state.mappings, mapped = own.files.rename(state)
        own_locks = [one for one in locks if one.lock.pid == pid]
        refills[pid] = Refill(pid, hollows[pid], state, relays, gifts, file_server_of(shim), own_locks, mapped, shared)
    ended = {pid: (hollows[pid], status) for pid, status in captured.zombies.items() if pid in hollows}
    followed = {pid for pid, halt in shim.halts.items() if halt.follows_body}
    stops = {one.pid: Stop(one.stop_signal, kin[one.pid].is_stop_told, one.pid in followed) for one in states}
    return FamilyRefill(refills, ended, kin, newborns.ancestors, stops)


def _keep_home_offsets(shim: HomeState, found: Survey, present: list[Descriptor], state: BodyState) -> None:
    """Where others at home share a file's offset, theirs counts unless the body moved it (see `put_offsets`)."""
    departed = {entry.fd: entry for entry in found.files}
    here = {entry.fd: entry for entry in present}
    for file in state.files:
        then, now = departed.get(file.fd), here.get(file.fd)
        if then is not None and now is not None and file.link == now.target:
            file.offset = rightful_offset(shim.files.agreed_offset(then), now.position, file.offset)


def _keep_home_flags(found: Survey, present: list[Descriptor], state: BodyState, relays: dict[str, int]) -> None:
    """Others at home may have changed the flags of what they share with the original (see `rightful_flags`)."""
    departed = {entry.fd: entry for entry in found.descriptors}
    here = {entry.fd: entry for entry in present}
    for file in state.files:
        number = relays.get(file.link, file.fd)
        then, now = departed.get(number), here.get(number)
        if then is None or now is None or then.access != file.flags & os.O_ACCMODE:
            continue
        if file.link in relays or then.inode == file.inode:
            file.flags = rightful_flags(then.flags, now.flags, file.flags)


def _relays_at_home(
    shim: HomeState, found: Survey, captured: Captured, state: BodyState, kept: set[str], own: OwnThings
) -> dict[str, int]:
    """What a body's descriptors show for each relay -> the descriptor for it of its original, the one of `found`."""
    by_number = {relay.number: relay.numbers.get(found.facts.pid, []) for relay in shim.relays.relays}
    links = {link: by_number[number][0] for number, link in captured.links.items() if by_number.get(number)}
    shim.relays.set_sockets({link: number for number, link in captured.links.items()}, state.files, captured.options)
    links |= pair_own_terminals(found.descriptors, state.files, captured.terminals)
    sizes = {pipe.link: pipe.size_bytes for pipe in captured.own_pipes}
    for file in state.files:
        if file.link in kept and file.link not in links:
            links[file.link] = file.fd
            if file.link.startswith("pipe:"):
                throw_away(state.pid, file.fd)
            if file.link in sizes:
                resize_at(state.pid, file.fd, sizes[file.link])
        quiet = captured.sockets.get(file.link)
        if quiet is not None and (original := shim.network.original_of(quiet, found.facts.pid, file)) is not None:
            links[file.link] = original[1]
            own.kept.append((original[0], captured.options.get(file.link, [])))
    return links


def _kept_pipes(present: Present, own: set[str], captured: Captured, states: list[BodyState]) -> set[str]:
    """Links of the pipes that the originals have among themselves still; `own`: keys of those that went along."""
    inner = own & inner_pipes([entry for entries in present.values() for entry in entries])
    homes: dict[int, dict[int, End]] = {
        pid: {entry.fd: (entry.key, entry.access) for entry in entries if entry.key in inner}
        for pid, entries in present.items()
    }
    others = {*captured.links.values(), *captured.filled_pipes}
    return kept_pipes(homes, {state.pid: state.files for state in states}, others)


def _gifts(
    shim: HomeState, captured: Captured, files: list[OpenFile], pid: int, present: list[Descriptor], own: OwnThings
) -> dict[int, int]:
    """What the original `pid` has not: the body's number of each -> our descriptor."""
    relayed = shim.relays.gifts(captured.links, pid)
    here = {entry.fd: entry.inode for entry in present}
    given = {}
    for file in files:
        ours = relayed[file.link] if file.link in relayed else own.channels.end_of(file)
        if ours is None and file.kind == "pipe":
            ours = own.fifos.end_of(file)
        if ours is None and here.get(file.fd) != file.inode:
            ours = own.files.end_of(file)
        if ours is None and (found := captured.sockets.get(file.link)) is not None:
            sock = shim.network.opened_away(found)
            if sock is not None:
                own.sockets.append((sock, found, captured.options.get(file.link, []), file.flags))
                ours = sock.fileno()
        if ours is not None:
            given[file.fd] = ours
    return given
