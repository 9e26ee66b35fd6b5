"""Applies the balancer's rules for whom it may move to a process that is inside its execve(2)."""

import math
import os
from collections.abc import Iterable
from typing import Final, NamedTuple

from balancer.candidates import LOCKED
from balancer.starts.lifetimes import Executable
from balancer.starts.slots import NodeSize
from migrated.catch.compilations import only_links
from migrated.catch.describe import check_confinement, owner_of, tracer_reason
from migrated.catch.description import JobOwner
from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.linux.procfs import status_field, status_fields
from omdiscd.admin import process_facts
from omdiscd.balancing.automatic import Selection
from omdiscd.balancing.programs import exemption
from omdiscd.balancing.sampling.sampler import Seen
from omdiscd.balancing.sampling.slurm_tasks import SlurmTask
from omdiscd.io.program_keys import arguments_of, program_names
from omdiscd.placement.busy_jobs import executable_of
from omdiscd.placement.messages import CatchLoads, CatchPrograms, CatchRules
from omprotocol.known_programs import POOL_WORKER, profile_of
from omprotocol.portable import is_portable_process
from omprotocol.proc_stat import ProcStat
from omprotocol.reason import reworded

_ALL_BLOCKED: Final = "fffffffffffbfeff"  # but SIGKILL and SIGSTOP


class ExecCaller(NamedTuple):
    """A process that may be stopped at the end of its exec."""

    pid: int
    parent: int
    owner: JobOwner
    session: int


class NotWanted(Exception):
    """The process is not meant for another node, so there is nothing to report."""


def is_returning(pid: int) -> bool:
    """Whether the exec is a step of a restore in place, and starts no program: a tracer has blocked every signal."""
    try:
        return status_field(pid, "SigBlk") == _ALL_BLOCKED and status_field(pid, "TracerPid") != "0"
    except OSError:  # it has ended
        return False


def read_caller(pid: int) -> ExecCaller:
    """Raises StaysHome for a process that must not be made to wait, and OSError."""
    status = status_fields(pid)
    if status.get("Seccomp", "0") != "0":
        check_confinement(pid, status)  # raises, and names the container that the filter may belong to
    if status["TracerPid"] != "0":
        raise StaysHome(tracer_reason(pid))
    if status["Threads"] != "1":
        raise StaysHome(NotPlaced.START_THREADS())
    return _caller(pid, status)


def _caller(pid: int, status: dict[str, str]) -> ExecCaller:
    return ExecCaller(pid, int(status["PPid"]), owner_of(status), int(status["NSsid"].split()[0]))


def allowed_nodes(pid: int, rules: CatchRules) -> frozenset[int] | None:
    """The nodes that the process's own or inherited settings allow; None for all."""
    allowed = rules.allowed
    if not allowed or pid in allowed:
        return allowed.get(pid)
    for ancestor in process_facts.parents(pid):
        if ancestor.pid in allowed:
            return allowed[ancestor.pid]
    return allowed.get(process_facts.job_of(pid))


def runnable_on(allowed: frozenset[int] | None, pid: int, path: str, loads: CatchLoads | None) -> frozenset[int] | None:
    """`allowed` without the hosts with AVX-512 from which the program at `path` could not be recalled."""
    if loads is None or not loads.wider or profile_of(path).may_hide_avx512 or is_portable_process(pid):
        return allowed
    return (frozenset(host.node for host in loads.hosts) if allowed is None else allowed) - loads.wider


def large_enough(allowed: frozenset[int] | None, task: SlurmTask, hosts: Iterable[NodeSize]) -> frozenset[int]:
    """`allowed` without the hosts that have fewer processors or less free memory than a task of Slurm has asked for."""
    large = (host.node for host in hosts if math.ceil(host.cpus) >= task.cpus and host.free_bytes >= task.memory_bytes)
    return frozenset(node for node in large if allowed is None or node in allowed)


def check_before_exec(caller: ExecCaller, path: str, wanted: CatchPrograms) -> None:
    """Raise NotWanted if that is clear without the new command line, which is not visible yet.  Raises OSError."""
    name = os.path.basename(path)
    if (caller.owner.uid, Executable(path)) in wanted.resting:
        raise NotWanted
    if not wanted.lists.include_programs and _exempt(caller, name, {path, name}, wanted.lists):
        raise NotWanted


def check_after_exec(caller: ExecCaller, path: str, wanted: CatchPrograms) -> Executable:
    """The program that the stopped process has started.  Raises NotWanted, StaysHome, OSError."""
    program = executable_of(caller.pid, path)
    if program.learned_as not in wanted.programs or (caller.owner.uid, program) in wanted.resting:
        raise NotWanted
    check_lists(caller, wanted.lists)
    if program.profile.has_compiler_arguments and only_links(arguments_of(caller.pid)):
        raise StaysHome(NotPlaced.START_ONLY_LINKS())
    return program


def check_lists(caller: ExecCaller, lists: Selection) -> None:
    """Raise NotWanted if the lists of programs exempt the stopped process.  Raises OSError."""
    if lists.include_programs or lists.exclude_programs:
        command = ProcStat.read(caller.pid).command
        if _exempt(caller, command, program_names(caller.pid, command), lists):
            raise NotWanted


def is_pool_worker(pid: int) -> bool:
    """Whether the stopped process has the arguments of a pool's worker."""
    return any(map(POOL_WORKER.search, arguments_of(pid)))


def parent_inside_exec(pid: int) -> int:
    """0 if the process has ended.  Reading its `stat` would wait for the exec."""
    try:
        return int(status_field(pid, "PPid"))
    except OSError:
        return 0


def rule_against(pid: int, rules: CatchRules, lists: Selection) -> str:
    """The lock or exemption that keeps a running process at home; empty if there is none.  Raises OSError."""
    if allowed_nodes(pid, rules) == frozenset():
        return reworded(LOCKED, f"{LOCKED}, or its settings allow no other node")
    command = ProcStat.read(pid).command
    return _exempt(_caller(pid, status_fields(pid)), command, program_names(pid, command), lists)


def _exempt(caller: ExecCaller, command: str, names: set[str], lists: Selection) -> str:
    stat = ProcStat.read(caller.pid)
    ids = caller.parent, stat.pgrp, stat.session, stat.tty_nr, caller.owner.uid
    seen = Seen(caller.pid, 0, *ids, command, 1, 0.0, 0.0, 0, True, 0.0)
    return exemption(seen, names, "", lists)
