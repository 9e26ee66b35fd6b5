"""Finds lasting states with which a tree can move, but cannot be restored in place.  Only reads.

Such a tree comes home as a local guest.  Some recalls cannot use one, and then end the job.  So the balancer leaves the
tree at home, and `migrate` warns.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator

from migrated.core.reasons.staying import Why
from migrated.core.refusals import distinct
from migrated.probe.fds import open_flags, socket_links
from migrated.probe.other_holders import held_elsewhere
from migrated.probe.socket_state import copy_socket, describe
from migrated.probe.status import ProcessVanished, descendants, read_facts
from migrated.probe.sysv_ipc import attached_segments, own_queues, own_semaphores
from omprotocol.reason import Reason


def return_risks(pid: int) -> list[Reason]:
    """Those of `pid` and its descendants.  Raises ProcessVanished."""
    tree = [read_facts(pid)]
    for child in descendants(pid):
        with contextlib.suppress(ProcessVanished):
            tree.append(read_facts(child))
    pids = {one.pid for one in tree}
    risks = [Why.OTHER_ROOT()] if any(map(_has_other_root, pids)) else []
    if attached_segments(pids) or own_semaphores(tree).all or own_queues(tree).all:
        risks.append(Why.SYSTEM_V_OBJECTS())
    if connections := {link: fd for one in pids for link, fd in _passed_connections(one)}:
        risks += [Why.SHARED_CONNECTION(fd=connections[link]) for link in held_elsewhere(pids, set(connections))]
    return distinct(risks)


def warning_for(pid: int, risks: list[Reason]) -> str:
    """What the user has to know who has moved a process with these risks."""
    return (
        f"Process {pid} can come home only as a local guest: {'; '.join(risks)}. The job may be ended if it needs home"
        " while it has an orphan or a file lock, or in order to mount, join a multicast group, act on another process"
        " or use a protection key."
    )


def _has_other_root(pid: int) -> bool:
    with contextlib.suppress(OSError):  # it has ended
        return os.readlink(f"/proc/{pid}/root") != "/"
    return False


def _passed_connections(pid: int) -> Iterator[tuple[str, int]]:
    """Link and descriptor of each TCP connection that is kept across execve(2), and so is meant for a child.

    A pool's workers also have their parent's other connections.  They do not read those, and so are sent none of their
    data.
    """
    for link, fd in socket_links(pid).items():
        with contextlib.suppress(OSError):  # closed meanwhile
            if not open_flags(pid, fd) & os.O_CLOEXEC:
                with copy_socket(pid, fd) as sock:
                    found = describe(sock)
                if found is not None and found.protocol == socket.IPPROTO_TCP and found.remote[1]:
                    yield link, fd
