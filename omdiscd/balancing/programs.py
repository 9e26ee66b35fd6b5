"""Looks up what the rules in `automatic` need: the chosen users, a control group, desktop servers."""

import contextlib
import os
import re
import signal
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import status_field
from migrated.probe.fds import socket_links
from migrated.probe.job_limits import common_limit
from migrated.probe.relatives import is_forked
from migrated.probe.sockets.inet_diag import inet_sockets, open_diag
from migrated.probe.sockets.unix_diag import unix_sockets
from migrated.probe.status import parent_of
from omdiscd.balancing.automatic import Exempt, Selection, exempt_reason
from omdiscd.balancing.cgroups import read_file
from omdiscd.balancing.sampling.sampler import Seen
from omdiscd.io.program_keys import arguments_of, program_names
from omdiscd.io.user_names import uid_of
from omprotocol.known_programs import profile_of
from omprotocol.proc_stat import ProcStat

if TYPE_CHECKING:  # the catcher uses this module, and must stay small
    from omdiscd.configuration.sections import BalancingForm

_SERVERS = (
    ("display", re.compile(rb"/\.X11-unix/X\d+$|/wayland-\d+$")),
    ("sound", re.compile(rb"/pulse/native$|/pipewire-\d+(-manager)?$|/jack_\w+$")),
)
_X11_PORTS = range(6000, 6064)


def selection_of(form: BalancingForm) -> Selection:
    """The include and exclude lists of the configuration, without unknown users. Blocks on the name service."""

    def uids(users: Iterable[str | int]) -> frozenset[int]:
        return frozenset(uid for user in users if (uid := uid_of(user)) is not None)

    included, excluded = map(_with_link_targets, (form.include_programs, form.exclude_programs))
    return Selection(uids(form.include_users), uids(form.exclude_users), included, excluded)


def _with_link_targets(patterns: tuple[str, ...]) -> tuple[str, ...]:
    """A process shows its executable without symbolic links, while `command -v` prints a path that may have some."""
    targets = (os.path.realpath(pattern) for pattern in patterns if pattern.startswith("/") and "\0" not in pattern)
    return tuple(dict.fromkeys((*patterns, *targets)))


def control_group(pid: int) -> str:
    """The path of the process in systemd's hierarchy; empty if it has ended."""
    lines = (line.split(":", 2) for line in read_file(f"/proc/{pid}", "cgroup").split("\n"))
    paths = {fields[1]: fields[2] for fields in lines if len(fields) == 3}
    return paths.get("name=systemd", "/").removesuffix("/") or paths.get("", "")


def is_excluded(pid: int, lists: Selection) -> bool:
    """Whether the administrator has excluded the user or the program of a process.  False if it has ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        command = ProcStat.read(pid).command
        return bool(lists.exclusion(os.stat(f"/proc/{pid}").st_uid, {command, *program_names(pid, command)}))
    return False


def exemption(seen: Seen, names: Collection[str], server: str, lists: Selection) -> str:
    """The `exempt_reason` of a process."""
    is_script = bool(seen.terminal) and profile_of(seen.command).is_shell and _is_script(seen.pid, seen.command)
    return exempt_reason(seen, control_group(seen.pid), names, server, lists, is_script)


def _is_script(pid: int, command: str) -> bool:
    """Whether a shell runs a script or `-c`, or is a subshell.  With job control, a shell ignores SIGTTOU."""
    with contextlib.suppress(OSError, ProcessGone):
        has_job_control = int(status_field(pid, "SigIgn"), 16) >> (signal.SIGTTOU - 1) & 1
        has_operand = any(word and not word.startswith(b"-") for word in arguments_of(pid))
        return not has_job_control and (has_operand or is_forked(pid))
    return False


def exemption_of_children(pid: int, lists: Selection) -> str:
    """Why the programs that the process starts stay at home, whichever they are.  Raises OSError, ProcessGone."""
    if (limit := common_limit(pid)) is not None:
        return Exempt.COMMON_LIMIT(limit=limit[0], group=limit[1])
    stat = ProcStat.read(pid)
    ids = pid, stat.pgrp, stat.session, stat.tty_nr, os.stat(f"/proc/{pid}").st_uid
    child = Seen(-1, 0, *ids, "", 1, 0.0, 0.0, 0, True, 0.0)
    if lists.include_programs and child.uid not in lists.exclude_users:
        return ""
    return exempt_reason(child, control_group(pid), lists=lists)


class DesktopClients:
    """Finds sockets connected to a display or sound server. Queries the kernel once, on first use."""

    def __init__(self) -> None:
        self._servers: dict[str, str] | None = None

    def server_of(self, pid: int) -> str:
        """The kind of server that the process has itself connected to: "display", "sound", or empty."""
        links = socket_links(pid)
        if links and self._servers is None:
            self._servers = _servers_by_link()
        known = self._servers or {}
        if own := known.keys() & links:
            with contextlib.suppress(ProcessGone):
                own.difference_update(socket_links(parent_of(pid)))
        return min((known[link] for link in own), default="")


def _servers_by_link() -> dict[str, str]:
    found: dict[str, str] = {}
    # Without sock_diag no sockets are listed; the survey then keeps such a process at home.
    with contextlib.suppress(OSError):
        sockets = unix_sockets()
        for one in sockets.values():
            name = sockets[one.peer].name.rstrip(b"\0") if one.peer in sockets else b""
            found |= {f"socket:[{one.inode}]": kind for kind, pattern in _SERVERS if pattern.search(name)}
    with contextlib.suppress(OSError), open_diag() as asking:
        for connection in inet_sockets(asking, connections=True):
            address, port = connection.remote
            if port in _X11_PORTS and address.startswith(("127.", "::1", "::ffff:127.")):  # as ssh -X forwards it
                found[f"socket:[{connection.inode}]"] = "display"
    return found
