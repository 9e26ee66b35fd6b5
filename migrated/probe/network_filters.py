"""Finds out whether a BPF program on a process's cgroup filters its network, as for IPAddressDeny=.  Read-only.

The home shim makes the sockets of a job that is away, so only the programs of the shim's own cgroup act on them.
"""

import os

from migrated.core.packet_programs import passes_every_packet
from migrated.linux.cgroup_programs import PACKET_HOOKS, effective_programs, program_code
from migrated.linux.cgroups import groups_of
from migrated.probe.shared_readings import read_once, read_once_per_survey


def filtered_group(pid: int) -> str:
    """The name of the process's cgroup if that has or inherits a filter which the caller's lacks; otherwise ""."""
    try:
        group, programs = _programs_of(pid)
    except FileNotFoundError, ProcessLookupError:  # it has ended, or its group is outside this cgroup namespace
        return ""
    if programs:
        programs = programs - _programs_of("self")[1]
    is_harmless = all(hook in PACKET_HOOKS and passes_every_packet(program_code(one)) for hook, one in programs)
    return "" if is_harmless else os.path.basename(group)


def _programs_of(pid: int | str) -> tuple[str, set[tuple[int, int]]]:
    group = next((one.path for one in read_once_per_survey(groups_of, pid) if one.version == 2), "")
    return group, read_once(effective_programs, group) if group else set()
