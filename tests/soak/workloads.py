"""The programs of the soak test.  Each runs for some seconds in a directory of its own, and always prints the same."""

from pathlib import Path
from typing import NamedTuple

from tests.real.programs import SOURCES
from tests.support.recovery_lab import CHAIN

FILES = (*(Path(__file__).parent / "programs").glob("*.*"), SOURCES / "Makefile", SOURCES / "part.c.in", CHAIN)
"""Copied into the directory of every job."""


class Workload(NamedTuple):
    name: str
    packages: tuple[str, ...]
    script: str
    """For bash, with errexit and pipefail."""
    prepare: str = ":"
    """Runs at home before the job, and makes files of which there is no other copy."""
    check: str = ":"
    """Runs at home after a job that was killed, and fails if something that it had stored is gone."""


WORKLOADS = (
    Workload(
        "make",
        ("make", "gcc", "libc6-dev"),
        "for n in $(seq 16); do sed s/NUMBER/$n/g part.c.in > part$n.c; done; make -s -j3; sha256sum program said",
    ),
    Workload(
        "builds",
        ("make", "gcc", "libc6-dev"),
        "for n in $(seq 16); do sed s/NUMBER/$n/g part.c.in > part$n.c; done; make -j6 > log 2>&1; cat said;"
        " sed -i 's/x + /x - /' part1?.c; rm part1?.o; make -j6 >> log 2>&1; cat said; sort log",
    ),
    Workload(
        "xargs",
        (),
        "ls in* | xargs -P6 -n1 gzip -9;"
        " ls in* | xargs -P6 -n1 awk 'BEGIN { for (; n < 2e6; n++) s += n % 7; print s, ARGV[1] >> \"once\"; exit }';"
        " sort once; cat in* | gunzip | sha256sum",
        "for n in $(seq 40); do seq $n 150000 > in$n; done",
        "for n in $(seq 40); do seq $n 150000 | cmp - <(if test -e in$n; then cat in$n; else zcat in$n.gz; fi); done",
    ),
    Workload("pack", (), *(f"/usr/bin/python3 pack.py {step}" for step in ("", "prepare", "check"))),
    *(Workload(method, (), f"/usr/bin/python3 pool.py {method}") for method in ("fork", "spawn", "forkserver")),
    Workload("joblib", ("python3-joblib", "python3-numpy"), "/usr/bin/python3 arrays.py"),
    Workload("mclapply", ("r-base-core",), "Rscript sums.R"),
    Workload(
        "mpirun",
        ("openmpi-bin", "python3-mpi4py"),
        "mpirun --oversubscribe --bind-to none --mca mpi_yield_when_idle 1 -n 2 /usr/bin/python3 ranks.py",
    ),
    Workload(
        "xz", ("xz-utils",), "seq 1200000 > numbers; xz -T2 --block-size=2MiB numbers; xz -dc numbers.xz | sha256sum"
    ),
    Workload(
        "pipeline",
        (),
        "seq 4000000 | awk '{ print ($1 * 7919) % 100003 }' | gzip | gunzip | sort -n | uniq -c | sha256sum",
    ),
    Workload("tcp", (), "/usr/bin/python3 digests.py serve & /usr/bin/python3 digests.py ask; wait $!"),
    Workload("wal", (), "/usr/bin/python3 wal.py"),
    Workload(
        "mapped",
        (),
        "mkfifo seen; /usr/bin/python3 mapped.py write | /usr/bin/python3 mapped.py read; cat own shared* | sha256sum",
    ),
    Workload("descriptors", (), "/usr/bin/python3 passing.py"),
    Workload("trees", (), "bash trees.sh"),
    *(
        Workload(
            f"chain-{kind}",
            (),
            "for word in one two three four end; do sleep 1; echo $word; done"
            f" | {{ /usr/bin/python3 chain.py log {kind} || test $? = 7; }} | tail -n +2 | tee out > /dev/null;"
            " cmp out log; grep -Eo ' (one|two|three|four)$' log",
        )
        for kind in ("plain", "tree", "large")
    ),
)
WITH_CRASHES = (
    "make",
    "builds",
    "xargs",
    "pack",
    "xz",
    "pipeline",
    "trees",
    "chain-plain",
    "chain-tree",
    "chain-large",
)
"""The default for --losses: everyday jobs that have neither sockets nor pools."""
