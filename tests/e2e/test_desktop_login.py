"""A job of a desktop's login keeps its CAP_WAKE_ALARM wherever it runs, and gains no other capability."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import FIRST_POINTS_ONLY, ask, migrate, read_line
from tests.e2e.test_placed_recovery import end_standing_jail
from tests.support.clusters import configure, own_cluster, start_daemons
from tests.support.placed_lab import PLACING, PlacedLab

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
WAKE_ALARM = 1 << 35
SSH = ("setpriv", "--reuid=om", "--regid=om", "--init-groups")
INHERITABLE = (*SSH, "--inh-caps=+wake_alarm")
AMBIENT = (*INHERITABLE, "--ambient-caps=+wake_alarm")
SETS = {SSH: [0] * 4, INHERITABLE: [WAKE_ALARM, 0, 0, 0], AMBIENT: [WAKE_ALARM] * 4}
"""Inheritable, permitted, effective and ambient."""
SHOW = "echo $(sed -n 's/^Cap[IPEA]..://p' /proc/$$/status)"
JOB = ("sh", "-c", 'while read -r line; do eval "$line"; done')


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[PlacedLab]:
    with own_cluster(2, f"{run_label}-desktop", start_daemon=False, real_time=True) as cluster:
        made = PlacedLab(cluster)
        for node in (made.home, made.host):
            configure(node, f"{PLACING}{FIRST_POINTS_ONLY}")
        start_daemons(made.home, made.host)
        made.wait_until_placing()
        yield made


def start(lab: PlacedLab, *argv: str) -> NodeProcess:
    return lab.home.popen(list(argv), stdin=PIPE, stdout=PIPE, stderr="stdout", directory="/tmp")


def parsed(shown: str) -> list[int]:
    return [int(word, 16) for word in shown.split()]


def sets_of(job: NodeProcess) -> list[int]:
    return parsed(ask(job, SHOW))


@pytest.mark.parametrize("login", SETS, ids=["ssh", "inheritable", "ambient"])
def test_a_job_is_placed_and_moved_with_the_same_capabilities(lab: PlacedLab, login: tuple[str, ...]) -> None:
    with start(lab, *login, "mosrun", "-2", *JOB) as job:
        assert (sets_of(job), lab.is_placed(job.pid)) == (SETS[login], True)
        for to in ("home", 2, "home"):
            migrate(lab.home, job, to)
            assert sets_of(job) == SETS[login]
        assert not lab.ask("guests")["guests"]


def test_a_job_with_another_capability_is_not_placed(lab: PlacedLab) -> None:
    with start(lab, *SSH, "--inh-caps=+wake_alarm,+net_raw", "mosrun", "-2", *JOB) as job:
        assert sets_of(job)[0] > WAKE_ALARM
        lab.ask("process.placed", pid=job.pid)
        assert "it has privileges" in lab.ask("balancing.decisions")["starts"][-1]["why"]


@pytest.mark.parametrize(("saved", "restarted", "kept"), [(AMBIENT,) * 3, (AMBIENT, SSH, SSH), (SSH, AMBIENT, SSH)])
def test_a_restarted_job_has_what_it_had_and_its_caller_has(lab: PlacedLab, saved, restarted, kept) -> None:
    script = f"exec </dev/null; echo ready; until [ -e go-$$ ]; do :; done; {SHOW}"
    with start(lab, *saved, "sh", "-c", script) as job:
        assert read_line(job) == "ready"
        lab.home.run([*restarted, "migrate", str(job.pid), "chkexit", f"/tmp/saved-{job.pid}"])
        job.wait()
    lab.home.path_of(f"/tmp/go-{job.pid}").touch()
    done = lab.home.run([*restarted, "mosrun", "--restart", f"/tmp/saved-{job.pid}"])
    assert parsed(done.stdout) == SETS[kept]


def test_a_job_is_recovered_with_the_same_capabilities(lab: PlacedLab) -> None:
    with start(lab, *AMBIENT, "mosrun", "-2", *JOB) as job:
        job.stdin.write(b": >began\n")  # output would prevent the recovery
        lab.home.wait_for(lab.home.path_of("/tmp/began").exists, "its start")
        assert lab.is_placed(job.pid)
        end_standing_jail(lab)
        lab.home.wait_for(lambda: not lab.is_placed(job.pid), "its recovery")
        assert sets_of(job) == SETS[AMBIENT]
