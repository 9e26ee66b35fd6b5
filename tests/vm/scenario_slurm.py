"""Debian's Slurm under systemd, set up and used with the commands of docs/admin/slurm.md."""

import contextlib
import hashlib
import json
import re
import shlex
import time
from collections import Counter
from collections.abc import Iterator

import pytest

from tests.vm.cache import CHECKOUT
from tests.vm.machine import Machine
from tests.vm.pair import Pair, on
from tests.vm.scenario_checkpoints import ALL_LINES, JOB, has, reboot
from tests.vm.waiting import PATIENCE_S, wait_for

USERS, JOBS_EACH = ("om", "pat"), 100
SERVICES = "munge slurmctld slurmd"
OUTAGE_S = 60
"""How long the host stays away after the queue has shrunk."""
ZEROS = 2_000_000
COUNTED_JOB = f"""#!/bin/sh
echo $SLURM_ARRAY_TASK_ID >>begun
{{ echo $USER $SLURM_ARRAY_TASK_ID; head -c {ZEROS} /dev/zero; }} | sha256sum >>result.$SLURM_ARRAY_TASK_ID
python3 -IS -c 'import os
while os.path.exists("/tmp/keep-working"): sum(range(5_000_000))
print("worked")' >>result.$SLURM_ARRAY_TASK_ID || exit
echo $SLURM_ARRAY_TASK_ID >>ended
"""
"""It only appends, so that any step that runs twice shows."""


def in_manual(heading: str) -> str:
    """The first block of commands below the heading."""
    return re.search(rf"## {heading}\n.*?```\n(.*?)```", (CHECKOUT / "docs/admin/slurm.md").read_text(), re.DOTALL)[1]


@contextlib.contextmanager
def slurm_on(home: Machine) -> Iterator[None]:
    """The image has the packages already, but with their services disabled."""
    home.root(f"systemctl enable {SERVICES}; systemctl start munge\n{in_manual('Setting it up')}")
    try:
        wait_for("the queue", lambda: not home.run("sbatch --test-only --wrap true", user="om").status, pause=3)
        yield
    finally:
        print(home.run("squeue; tail -n 30 /var/log/slurm/*.log").output)  # shown if the scenario fails
        home.root(f"scancel --partition=openmosix; systemctl disable --now {SERVICES}")
        home.root("rm -rf /var/lib/slurm/*/* /var/log/slurm/*")


def ends(home: Machine) -> list[str]:
    """The state in which each run of a job has ended."""
    return home.run(r"grep -soP 'JobState=\K\w+' /var/log/slurm/jobs.log").output.split()


def queue_size(home: Machine) -> int:
    return 4096 - int(re.search(r"cpus:(\d+)", home.root("scontrol show reservation"))[1])


def wait_for_ends(home: Machine, count: int) -> None:
    wait_for(f"the end of {count} jobs", lambda: len(ends(home)) >= count, 5 * PATIENCE_S, pause=10)


@contextlib.contextmanager
def with_a_job_away(home: Machine, user: str) -> Iterator[None]:
    """Keep the running jobs busy, until the balancer has sent one away and the block has ended."""

    def is_away() -> bool:
        return any(row["node"] == 2 for row in json.loads(home.root(f"mps -u {user} -p 1 --json 2>/dev/null"))["data"])

    home.root("touch /tmp/keep-working")
    try:
        wait_for(f"a job of {user} on the host", is_away, 2 * PATIENCE_S, pause=10)
        yield
    finally:
        home.root("rm /tmp/keep-working")


@on("12+13")
@pytest.mark.last
def test_200_jobs_of_two_users_run_once_each(pair: Pair) -> None:
    home, host = pair
    pair.each(lambda machine: machine.root("id pat || useradd --create-home --uid 1200 pat"))
    pair.each(lambda machine: machine.configure(balancing={"automatic": True}))
    with slurm_on(home):
        wait_for("a queue of two processors", lambda: queue_size(home) == 2, pause=3)
        home.root(f"printf %s {shlex.quote(COUNTED_JOB)} >/tmp/job.sh")
        for user in USERS:
            submit = f"rm -rf batch; mkdir batch; cd batch; sbatch --array=1-{JOBS_EACH} /tmp/job.sh"
            home.root(f"runuser --login {user} -c '{submit}'")

        wait_for_ends(home, 10)
        with with_a_job_away(home, USERS[0]):
            pair.each(lambda machine: machine.root("systemctl kill --kill-whom=main --signal=KILL omdiscd"))

        wait_for_ends(home, JOBS_EACH + 10)
        with with_a_job_away(home, USERS[1]):
            host.root("ip link set ens12 down")
            try:
                wait_for("a queue of one processor", lambda: queue_size(home) == 1, pause=3)
                time.sleep(OUTAGE_S)
            finally:
                host.root("ifdown --force ens12; ifup ens12")

        wait_for_ends(home, len(USERS) * JOBS_EACH)
        assert Counter(ends(home)) == {"COMPLETED": len(USERS) * JOBS_EACH}
        assert (home.root("squeue --noheader"), queue_size(home)) == ("", 2)
    print(home.root("mosctl report"))
    numbers = [str(number) for number in range(1, JOBS_EACH + 1)]
    for user in USERS:
        sums = (hashlib.sha256(f"{user} {number}\n".encode() + bytes(ZEROS)).hexdigest() for number in numbers)
        results = home.root(f"cd ~{user}/batch; cat result.{{1..{JOBS_EACH}}} slurm-*.out")
        assert results == "\n".join(f"{digest}  -\nworked" for digest in sums)
        assert home.root(f"cd ~{user}/batch; sort -n begun; sort -n ended").split() == 2 * numbers


@on("12+13")
@pytest.mark.last
def test_a_batch_script_goes_on_after_a_reboot(pair: Pair) -> None:
    def scenario(home: Machine) -> None:
        with slurm_on(home):
            home.user(f"""
                rm -rf queued; mkdir queued; cd queued
                printf '#!/bin/sh\\nexec {JOB}\\n' >simulate; chmod +x simulate
                printf %s {shlex.quote(in_manual("Checkpoints"))} >job.sh; echo touch next-step >>job.sh
                sbatch --output=log job.sh
            """)
            wait_for("the job", lambda: has(home, "queued/log", "waiting 20"), pause=3)
            wait_for("its saver", lambda: "running" in home.user("mosrun --list"))
            reboot(home)
            home.user("touch queued/go-20 queued/go-40")
            wait_for("an empty queue", lambda: not home.run("squeue --noheader").output, 3 * PATIENCE_S, pause=5)
            print(log := home.user("cat queued/log"))
            assert re.findall(r"waiting \d+", log) == ["waiting 20", "waiting 40"]
            assert home.user("cat queued/out; wc -l <queued/reopened; test ! -e queued/next-step") == f"{ALL_LINES}\n60"
            assert "ExitCode=7:0" in home.root("tail -n 1 /var/log/slurm/jobs.log")

    pair.each(scenario)
    pair.wait_until_ready()
