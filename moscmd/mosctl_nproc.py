"""`mosctl nproc`: how many jobs at a time keep the cluster busy."""

from __future__ import annotations

import os
import sys

from moscmd.command import print_json, printable
from moscmd.mosctl_queries import FLAGS
from moscmd.mosctl_request import QUERY_S, problems_of_nodes
from omprotocol.control import request
from omprotocol.errors import EXIT_OK, MosixError

JOBS_PER_CPU = 2
"""While one job waits for its files at home, another uses the processor."""
_KEEPS_JOBS = sum(bit for name, bit in FLAGS if name in ("stay", "lstay", "quiet", "stopped"))
_TAKES_NONE = sum(bit for name, bit in FLAGS if name in ("block", "quiet", "stopped"))


def nproc(as_json: bool) -> int:
    """Print the number to give to `make -j` on this node.

    It prints one even if the daemon does not answer, because `make -j` without a number has no limit.
    """
    try:
        cpus, hosts = _processors_and_hosts()
    except MosixError as error:
        if as_json:
            raise
        cpus, hosts = len(os.sched_getaffinity(0)), []
        print(f"mosctl: only this machine's processors are counted. {printable(error.message)}", file=sys.stderr)
    jobs = JOBS_PER_CPU * cpus if hosts else cpus
    if as_json:
        print_json("nproc", {"jobs": jobs, "cpus": cpus, "hosts": hosts})
    else:
        print(jobs)
    return EXIT_OK


def _processors_and_hosts() -> tuple[int, list[int]]:
    """The processors of this node and of the nodes that take this user's jobs, and those nodes. Raises MosixError."""
    table = request("node.table", {"heard": True}, timeout_s=QUERY_S)
    unfit = problems_of_nodes(for_caller=True)
    rows = {row["node"]: row for row in table["nodes"] if row["up"]}
    own = rows.pop(table["node"], None) or request("node.facts", {"node": 0}, timeout_s=QUERY_S)
    hosts = [row for node, row in rows.items() if not row["status"] & _TAKES_NONE and node not in unfit]
    if own["status"] & _KEEPS_JOBS or 0 in unfit:
        hosts = []
    return sum(row["cpus"] for row in (own, *hosts)), [row["node"] for row in hosts]
