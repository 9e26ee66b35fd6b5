"""A job of a desktop's login keeps its CAP_WAKE_ALARM wherever it runs, and gains no other capability."""

import json
from collections.abc import Iterator

import pytest

from migrated.core.reasons.placing import NotPlaced
from omlab.process import PIPE, NodeProcess
from tests.e2e.conftest import FIRST_POINTS_ONLY, ask, migrate, read_line
from tests.e2e.placement.test_placed_recovery import end_standing_jail
from tests.support.clusters import configure, own_cluster, start_daemons
from tests.support.placed_lab import PLACING, PlacedLab
from tests.support.tiers import slow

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


def test_a_job_stays_away_when_it_changes_a_file_through_proc(lab: PlacedLab) -> None:
    """The kernel lets the shim follow that link only if it has the job's capabilities."""
    with start(lab, *AMBIENT, *JOB) as job:
        assert sets_of(job) == SETS[AMBIENT]
        migrate(lab.home, job, 2)
        assert ask(job, "chmod 600 /proc/self/fd/5 5>own && readlink /mfs/here") == "2"


def test_a_job_with_another_capability_is_not_placed(lab: PlacedLab) -> None:
    with start(lab, *SSH, "--inh-caps=+wake_alarm,+net_raw", "mosrun", "-2", *JOB) as job:
        assert sets_of(job)[0] > WAKE_ALARM
        lab.ask("process.placed", pid=job.pid)
        assert "it has privileges" in lab.ask("balancing.decisions")["starts"][-1]["why"]


@pytest.mark.parametrize(("saved", "restarted", "kept"), [(AMBIENT,) * 3, (AMBIENT, SSH, SSH), slow(SSH, AMBIENT, SSH)])
def test_a_restarted_job_has_what_it_had_and_its_caller_has(lab: PlacedLab, saved, restarted, kept) -> None:
    script = f"exec </dev/null; echo ready; until [ -e go-$$ ]; do :; done; {SHOW}"
    with start(lab, *saved, "sh", "-c", script) as job:
        assert read_line(job) == "ready"
        lab.home.run([*restarted, "migrate", str(job.pid), "chkexit", f"/tmp/saved-{job.pid}"])
        job.wait()
    lab.home.path_of(f"/tmp/go-{job.pid}").touch()
    done = lab.home.run([*restarted, "mosrun", "--restart", f"/tmp/saved-{job.pid}"])
    assert parsed(done.stdout) == SETS[kept]


def doctor(lab: PlacedLab, *shell: str) -> dict[str, str]:
    """The checks that are not ok, with their states and texts."""
    said = lab.home.run([*shell, "mosctl", "doctor", "--json"], directory="/tmp", check=False).stdout
    findings = {one["check"]: one for one in json.loads(said)["data"]["findings"]}
    wanted = (findings[check] for check in ("clock", "shell", "move", "placement"))
    return {one["check"]: f"{one['state']}: {one['text']}" for one in wanted if one["state"] != "ok"}


@pytest.mark.slow
def test_the_doctor_names_what_keeps_the_jobs_of_its_shell_at_home(lab: PlacedLab) -> None:
    assert doctor(lab, *AMBIENT) == {}
    assert doctor(lab, *SSH, "--inh-caps=+net_raw") == {
        "placement": f"failed: a test program of this shell ran at home: {NotPlaced.START_PRIVILEGED()}"
    }
    with_device = doctor(lab, *SSH, "sh", "-c", 'exec "$@" 7</dev/fuse', "sh")
    assert "/dev/fuse" in with_device["placement"]
    assert "namespace" in doctor(lab, "unshare", "--ipc", *SSH)["move"]
    assert "locked" in doctor(lab, *SSH, "nomig")["shell"]


@pytest.mark.slow
def test_a_job_is_recovered_with_the_same_capabilities(lab: PlacedLab) -> None:
    with start(lab, *AMBIENT, "mosrun", "-2", *JOB) as job:
        job.stdin.write(b": >began\n")  # output would prevent the recovery
        lab.home.wait_for(lab.home.path_of("/tmp/began").exists, "its start")
        assert lab.is_placed(job.pid)
        end_standing_jail(lab)
        lab.home.wait_for(lambda: not lab.is_placed(job.pid), "its recovery")
        assert sets_of(job) == SETS[AMBIENT]
