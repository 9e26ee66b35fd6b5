"""Reads from a process's environment what its Slurm job has asked for.  Source: sbatch(1), on output variables.

A user can set these variables at will.  They only narrow the choice of hosts for that user's processes, and keep
memory free that those could as well use.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from balancer.memory import MB
from migrated.linux.procfs import read_proc

_VARIABLE = re.compile(rb"\0SLURM_(JOB_ID|NTASKS|CPUS_PER_TASK|MEM_PER_NODE|MEM_PER_CPU)=([1-9]\d{0,8})(?=\0)")
_MOST_BYTES = 1 << 50  # it must fit into messages


class SlurmTask(NamedTuple):
    """What one of the `tasks` tasks of a job may use.  `memory_bytes` is 0 if the job has named no amount."""

    job: int
    tasks: int
    cpus: int
    memory_bytes: int


def slurm_task_in(environment: bytes) -> SlurmTask | None:
    """None outside a job.  `environment` is in the format of /proc."""
    given = {name: int(value) for name, value in _VARIABLE.findall(b"\0" + environment)}
    if b"JOB_ID" not in given:
        return None
    tasks, cpus = given.get(b"NTASKS", 1), given.get(b"CPUS_PER_TASK", 1)
    memory_bytes = given.get(b"MEM_PER_NODE", 0) * MB // tasks or given.get(b"MEM_PER_CPU", 0) * MB * cpus
    return SlurmTask(given[b"JOB_ID"], tasks, cpus, min(memory_bytes, _MOST_BYTES))


def slurm_task_of(pid: int) -> SlurmTask | None:
    """None also if the environment cannot be read."""
    try:
        return slurm_task_in(read_proc(pid, "environ"))
    except OSError:
        return None


def slurm_tasks_of(pids: Iterable[int]) -> dict[int, SlurmTask]:
    """By PID, for those that belong to a job."""
    return {pid: task for pid in pids if (task := slurm_task_of(pid)) is not None}


def shares_of(busy: Mapping[int, SlurmTask]) -> dict[int, tuple[int, int]]:
    """The processors and bytes of each process.  If a job has more busy processes than tasks, they share equally."""
    counts = Counter(task.job for task in busy.values())
    shares = {}
    for pid, task in busy.items():
        sharing = max(task.tasks, counts[task.job])
        shares[pid] = max(1, task.cpus * task.tasks // sharing), task.memory_bytes * task.tasks // sharing
    return shares
