"""Short programs that have a child, lock a file or map one, for `bench/spread.py --only programs`.

Each workload is a shell command that runs six of them at a time, and prints a digest of their results.
"""

import statistics
from typing import NamedTuple

from bench import rig
from bench.own_work import Timed, start_accounting, timed
from bench.spread_jobs import one_core_each
from omlab.cluster import Cluster

NODES = 3
SHELL_JOB = """\
#!/bin/bash
n=$(basename "$1"); s=0
for ((i = 0; i < 60000; i++)); do s=$(( (s * 31 + i + n) % 1000003 )); done
echo "$n $s"
"""
PYTHON_JOB = """\
#!/usr/bin/python3
import subprocess, sys
name = subprocess.check_output(["basename", sys.argv[1]], text=True).strip()
print(name, sum(i * i % 7 for i in range(4_000_000)))
"""
_SOURCES = """\
mkdir programs; cd programs
functions() {
    body="int s = $i; while (n-- > 0) s += a[n] * J ^ s >> 3; return s;"
    for j in $(seq 30); do echo "$1 int $3$j(int $2 a, int n) { ${body/J/$j} }"; done
}
for i in $(seq 48); do
    functions "" "*" f > t$i.c
    { echo "export module m$i;"; functions export "*" f; } > m$i.cc
    { echo "import m$i;"; functions "" "*" g; echo "int h(int *a) { return f1(a, 9); }"; } > u$i.cc
    { echo "class T$i {"; functions static "[]" f; echo "}"; } > T$i.java
done
"""
_EACH = "xargs -P6 -n1"
_MODULES = f"{_EACH} g++ -O2 -std=c++20 -fmodules-ts -c"


class ProgramWorkload(NamedTuple):
    """`programs` names the processes that do the work of `command`."""

    command: str
    programs: tuple[str, ...]


WORKLOADS = {
    "script-with-a-child": ProgramWorkload(f"seq 96 | {_EACH} ./job.sh | sort", ("job.sh", "basename")),
    "python-with-a-child": ProgramWorkload(f"seq 96 | {_EACH} ./job.py | sort", ("job.py", "basename")),
    "coverage": ProgramWorkload(
        f"rm -f *.o *.gcno; ls t*.c | {_EACH} sh -c 'exec gcc -O2 --coverage -frandom-seed=$0 -c $0'; cat t*.o t*.gcno",
        ("gcc", "cc1", "as"),
    ),
    "modules": ProgramWorkload(
        f"rm -rf *.o gcm.cache; ls m*.cc | {_MODULES}; ls u*.cc | {_MODULES}; cat m*.o u*.o", ("g++", "cc1plus", "as")
    ),
    "javac": ProgramWorkload(f"rm -f *.class; ls T?.java T[12]?.java | {_EACH} javac; cat *.class", ("javac",)),
}


def run_programs(quota_percent: int, names: list[str], rounds: int) -> tuple[list[str], int]:
    """Time each workload at home and on the cluster.  Returns the rows, also printed, and the count of wrong runs."""
    lines = [
        f"\n**programs**: six at a time, {NODES} nodes with {quota_percent} % of a core, medians of {rounds}\n",
        "| workload | one node | cluster | times as fast | CPU time away | wrong |",
        "|---" * 6 + "|",
    ]
    print("\n".join(lines), flush=True)
    failed = 0
    cores = one_core_each(NODES)
    lab = Cluster(
        NODES, start_daemon=False, quota_percent=quota_percent, cores=cores, different_usr=True, real_time=True
    )
    with lab as cluster, rig.daemons(cluster, ""):
        nodes = list(cluster.nodes.values())
        for node in nodes:
            start_accounting(node)
        rig.shell(nodes[0], _SOURCES)
        for name, text in (("job.sh", SHELL_JOB), ("job.py", PYTHON_JOB)):
            rig.shell(nodes[0], f"cat > programs/{name}; chmod +x programs/{name}", text.encode())
        for name in names:
            command, programs = WORKLOADS[name]
            runs: dict[str, list[Timed]] = {"stay": [], "nostay": []}
            for word in [*runs] * rounds:
                nodes[0].run(["mosctl", word])
                runs[word].append(timed(nodes, f"cd programs; {{ {command}; }} | sha256sum", programs))
            failed += (wrong := sum(run.output != runs["stay"][0].output for run in runs["nostay"]))
            alone_s, spread_s = (statistics.median(run.seconds for run in found) for found in runs.values())
            away = statistics.median(run.share_away for run in runs["nostay"])
            times = f"{alone_s:.1f} s | {spread_s:.1f} s | {alone_s / spread_s:.2f}"
            lines.append(f"| {name} | {times} | {100 * away:.0f} % | {wrong} |")
            print(lines[-1], flush=True)
    return lines, failed
