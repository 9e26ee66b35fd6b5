"""Everyday parallel work gives the same bytes on a cluster as a user finds it: no settings, and /usr differs."""

import time

import pytest

from tests.corpus import runs
from tests.corpus.entries import Entry
from tests.corpus.trial import trial_cluster

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse, pytest.mark.timeout(400)]
DEADLINE_S = 120
BUILD = Entry(
    "build",
    "make, gcc, two linkers, and programs that are run as soon as they are linked",
    r"""
for n in $(seq 6); do
    printf '#include <stdio.h>\n#include <stdlib.h>\nint main(void) { unsigned sum = %s;\n' $n >p$n.c
    seq 60 | sed 's/.*/for (int i = 0; i < &; i++) sum = sum * 31 + (sum >> i % 7);/' >>p$n.c
    echo 'printf("%u\n", sum); }' >>p$n.c
done
cat >Makefile <<'END'
.RECIPEPREFIX = >
all: p1 p2 p3 p4 p5 p6
p2 p4 p6: LDFLAGS = -fuse-ld=gold
%: %.c
> gcc -O2 -g $(LDFLAGS) -o out/$@ $<
> out/$@ >out/$@.txt
END
make -j6
""",
)


def test_a_build_with_placed_compilers_equals_the_unmoved_one(run_label: str) -> None:
    with runs.nodes(1, f"{run_label}-unmoved") as alone:
        unmoved = runs.run(alone.nodes[1], BUILD, [], DEADLINE_S)
    assert (unmoved.status, len(unmoved.files)) == (0, 12)

    with trial_cluster(f"{run_label}-defaults") as lab:
        assert not any(node.path_of("/etc/openmosix/openmosix.toml").exists() for node in lab.cluster.nodes.values())
        end = time.monotonic() + DEADLINE_S
        while True:  # on a busy machine, a start may take too long and stay at home
            trial = lab.run(BUILD, [], DEADLINE_S)
            assert (trial.run.difference(unmoved), trial.faults) == ("", []), runs.output(lab.home) + lab.cluster.logs()
            if trial.placed and trial.away_cpu_s:
                break
            assert time.monotonic() < end, f"nothing was placed: {trial.stays}\n{lab.cluster.logs()}"
