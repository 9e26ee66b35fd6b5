"""`mosctl nproc`: how many jobs at a time keep the cluster busy."""

import sys
from typing import Any, NamedTuple

from moscmd.command import print_json, printable
from moscmd.mosctl.queries import FLAGS
from moscmd.mosctl.request import QUERY_S, ask_problems
from omprotocol.control import request
from omprotocol.errors import EXIT_OK, MosixError
from omprotocol.processor_count import cpu_count

JOBS_PER_CPU = 2
"""While one job waits for its files at home, another uses the processor."""
BUILD_JOBS_PER_CPU = 12
"""Most of these compilers wait at home.  The more of them the catcher sees, the earlier it can start a long one."""
_BUILD_JOB_BYTES, _BUILD_JOBS_MAX = 512 << 20, 512
"""Jobs that cannot be placed do not wait, so home must have memory for all.  The catcher holds at most 1024."""
_KEEPS_JOBS = sum(bit for name, bit in FLAGS if name in ("stay", "lstay", "quiet", "stopped"))
_TAKES_NONE = sum(bit for name, bit in FLAGS if name in ("block", "quiet", "stopped"))


class UsableProcessors(NamedTuple):
    """`cpus`: those of this node and of `hosts`, the nodes that take the caller's jobs.  `why_alone`: why none does."""

    cpus: int
    home_cpus: int
    hosts: list[int]
    why_alone: str = ""
    home_bytes: int = 0

    @property
    def jobs(self) -> int:
        """How many jobs keep the processors busy, if all of them run at once."""
        return JOBS_PER_CPU * self.cpus if self.hosts else self.cpus

    @property
    def build_jobs(self) -> int:
        """The number to give to `make -j`."""
        with_queue = min(BUILD_JOBS_PER_CPU * self.cpus, self.home_bytes // _BUILD_JOB_BYTES, _BUILD_JOBS_MAX)
        return max(self.jobs, with_queue) if self.hosts else self.jobs


def nproc(as_json: bool, *, for_build: bool = False) -> int:
    """Print the number of jobs to start on this node.  `for_build`: they are compilers, which wait for room.

    It prints one even if the daemon does not answer, because `make -j` without a number has no limit.
    """
    try:
        usable = usable_processors()
    except MosixError as error:
        if as_json:
            raise
        usable = _alone(cpu_count(), error.message)
        print(f"mosctl: only this machine's processors are counted. {printable(error.message)}", file=sys.stderr)
    jobs = usable.build_jobs if for_build else usable.jobs
    if as_json:
        print_json("nproc", {"jobs": jobs, "cpus": usable.cpus, "hosts": usable.hosts})
    else:
        print(jobs)
    return EXIT_OK


def usable_processors() -> UsableProcessors:
    """The processors on which the children of this process can run.  Raises MosixError."""
    own, hosts, why_alone = home_and_hosts(for_caller=True)
    if (bound := cpu_count()) < own["cpus"]:
        return _alone(bound, "this process is bound to some processors")
    if not hosts:
        return _alone(own["cpus"], why_alone)
    cpus = sum(row["cpus"] for row in (own, *hosts))
    return UsableProcessors(cpus, own["cpus"], [row["node"] for row in hosts], home_bytes=own["tmem"])


def home_and_hosts(*, for_caller: bool) -> tuple[dict[str, Any], list[dict[str, Any]], str]:
    """The facts of this node, those of the nodes that take its jobs, and the reason if none does.  Raises MosixError.

    For `for_caller` see `ask_problems`.
    """
    table = request("node.table", {"heard": True}, timeout_s=QUERY_S)
    answer = ask_problems(for_caller=for_caller)
    unfit = {int(node): "; ".join(why) for node, why in answer["problems"].items()}
    rows = {row["node"]: row for row in table["nodes"] if row["up"]}
    own = rows.pop(table["node"], None) or request("node.facts", {"node": 0}, timeout_s=QUERY_S)
    if why := answer.get("caller_stays") or unfit.get(answer["node"]):
        return own, [], why
    if own["status"] & _KEEPS_JOBS:
        return own, [], "this node keeps its processes (see mosctl status)"
    hosts = [row for node, row in rows.items() if not row["status"] & _TAKES_NONE and node not in unfit]
    return own, hosts, "" if hosts else "no other node takes your jobs (see mosctl doctor)"


def _alone(cpus: int, why: str) -> UsableProcessors:
    return UsableProcessors(cpus, cpus, [], why.rstrip("."))
