"""The kernel and the C library of Debian unstable, which other distributions already ship.

Its conformance rows are in scenario_kernels.py.
"""

import json
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from omlab.demo import JOB_PROGRAM, JOBS
from omlab.demo_build import project_files
from tests.vm.job import Job
from tests.vm.machine import PROGRAMS, WORKER, Machine
from tests.vm.pair import Pair, on
from tests.vm.scenario_builds import builds_on_both
from tests.vm.scenario_kernels import PYTHON
from tests.vm.scenario_processors import LIBRARIES, results
from tests.vm.scenario_recovery import recovered
from tests.vm.waiting import PATIENCE_S, wait_for

POOL = f"python3 {PROGRAMS}/pool.py"
THREADS = f"{WORKER} threads"


def travel(job: Job, *route: Machine) -> list[str]:
    """Move it to each machine in turn, and at home in place.  Returns what `migrate --stats` has printed."""
    said = []
    for machine in route:
        said.append(job.migrate("home" if machine is job.home else machine.number))
        job.goes_on()
        assert job.where() == machine.number
    assert not job.home.run(f"grep -qx 'Seccomp:.0' /proc/{job.pid}/status").status
    return said


def assert_exact_end(worker: Job) -> None:
    worker.signal("USR1")
    assert worker.wait() == 7
    worker.assert_no_line_lost()


@on("unstable", "unstable+13")
def test_the_kernels_have_the_features_under_test(pair: Pair, capsys: pytest.CaptureFixture[str]) -> None:
    for machine in pair:
        facts = json.loads(machine.root(f"{PYTHON} {PROGRAMS}/kernel_facts.py"))
        with capsys.disabled():
            print(f"\n{machine.name}", *(f"    {name}: {value}" for name, value in facts.items()), sep="\n")
        assert (facts["rseq bytes used"] > 32) == (machine.spec.extra == "unstable")


@on("unstable")
@pytest.mark.parametrize("kinds", ["threads forks", "threads large"])
def test_threads_move_and_return(pair: Pair, kinds: str) -> None:
    home, host = pair
    job = home.start(f"{WORKER} {kinds}")
    job.goes_on()
    for said in travel(job, host, home, host, home):
        assert ("pre-copy: " in said and "stop-and-copy" not in said) == ("large" in kinds), said
    assert_exact_end(job)


@on("unstable+13")
def test_a_large_rseq_area_moves_to_an_older_kernel_and_on(pair: Pair) -> None:
    """It has one thread.  glibc gives further ones guard regions, which Linux 6.12 cannot take."""
    home, old, new = pair
    job = home.start(f"{WORKER} idle")
    job.goes_on()
    travel(job, old, new, old, home)
    assert_exact_end(job)


@on("unstable+13")
@pytest.mark.parametrize("starts_away", [False, True], ids=["32 bytes", "33 bytes"])
def test_the_threads_of_an_older_home_move_on_between_newer_kernels(pair: Pair, starts_away: bool) -> None:
    """The kernel on which a program starts decides the size of its rseq areas."""
    first, home, second = pair
    job = home.start(f"bash -c 'until [ -e start ]; do :; done; exec {THREADS}'")
    if starts_away:
        job.migrate(first.number)
    home.user("touch start")
    job.goes_on()
    home.user("rm start")
    assert job.where() == (first if starts_away else home).number
    travel(job, second, first, home, second, home)
    assert_exact_end(job)


@on("unstable+13")
@pytest.mark.parametrize("is_return", [False, True], ids=["by CRIU", "in place"])
def test_the_rseq_flags_of_a_newer_kernel_do_not_reach_an_older_one(pair: Pair, is_return: bool) -> None:
    """Debian's kernel is built to set none, so the job does.  With so much shared memory, CRIU writes the pages."""
    new, old, _ = pair
    home = old if is_return else new
    feed = "exec < <((until [ -e marking ]; do sleep 1; done; echo mark; while echo; do sleep 1; done) 2>/dev/null &)"
    program = "env GLIBC_TUNABLES=glibc.pthread.rseq=0 python3 /mnt/tests/e2e/programs/rseq_area.py 1 20"
    job = home.start(f"bash -c '{feed}; wait $!; exec {program}'")
    job.wait_for_line("ready")
    if is_return:
        job.migrate(new.number)
    home.user("touch marking")
    job.wait_for_line("16 1 True")
    home.user("rm marking")
    job.migrate("home" if is_return else old.number)
    job.goes_on()
    assert job.lines[-1].split()[0] == "0"


@on("unstable")
def test_a_jvm_moves_and_returns(pair: Pair) -> None:
    home, host = pair
    home.user(f"javac -J-XX:TieredStopAtLevel=1 -d classes {PROGRAMS}/SameResult.java", timeout=3 * PATIENCE_S)
    job = home.start(f"mosrun -l -h --no-recovery {LIBRARIES['java']}")
    wait_for("a result", lambda: results(job))
    travel(job, host, home, host, home)
    assert len(results(job)) == 1


@on("unstable")
def test_the_threads_of_a_checkpoint_restart_and_move(pair: Pair) -> None:
    """The job is away when it is saved."""
    home, host = pair
    job = home.start(THREADS)
    job.goes_on()
    job.migrate(host.number)
    home.user(f"migrate {job.pid} chkexit threads.ckpt")
    job.wait()
    restarted = home.start("mosrun --restart threads.ckpt")
    restarted.goes_on()
    restarted.pid = job.pid
    travel(restarted, host, home)
    restarted.signal("USR1")
    assert restarted.wait() == 7
    job.lines += filter(str.isdigit, restarted.lines)
    job.assert_no_line_lost()
    home.user("rm threads.ckpt")


@on("unstable")
def test_a_placed_program_returns_with_its_threads(pair: Pair) -> None:
    host, home = pair

    def placed() -> Job | None:
        """Until the host has its jail, `mosrun` moves the job instead."""
        home.end_jobs()
        job = home.start(f"mosrun -{host.number} {THREADS}")
        job.goes_on()
        return None if home.run(f"ls /run/openmosix/placers/*/jobs/{job.pid}.*").status else job

    job = wait_for("a placed job", placed, 3 * PATIENCE_S)
    travel(job, home, host, home)
    assert_exact_end(job)


@on("unstable")
@pytest.mark.last
def test_the_build_of_the_demo_is_placed(pair: Pair, tmp_path: Path) -> None:
    home, host = pair
    (tmp_path / "project").mkdir()
    for name, text in project_files().items():
        (tmp_path / "project" / name).write_text(text)
    home.put(Path(shutil.make_archive(str(tmp_path / "project"), "tar", tmp_path, "project")), "/tmp/project.tar")
    builds_on_both(home, host, write_project="rm -rf ~/project; tar -xmf /tmp/project.tar")


@on("unstable")
@pytest.mark.last
def test_the_jobs_of_the_demo_spread_and_come_home(pair: Pair) -> None:
    home, host = pair
    home.configure(balancing={"automatic": True})
    jobs = [home.start(shlex.join(["python3", "-c", JOB_PROGRAM, f"seed {n}", "-1"])) for n in range(JOBS)]
    away = wait_for("a job on the idle node", lambda: [job for job in jobs if job.where() == host.number], pause=5)
    pair.each(lambda machine: machine.root("mosctl stay"))
    away[0].goes_on()
    for job in jobs:
        if job.where() != home.number:
            job.migrate("home")
    home.user("touch enough")
    for number, job in enumerate(jobs):
        assert job.wait() == 0
        command = [sys.executable, "-c", JOB_PROGRAM, f"seed {number}", str(len(job.lines))]
        assert job.lines == subprocess.check_output(command, text=True).splitlines()
    home.user("rm enough")
    pair.each(lambda machine: machine.root("mosctl nostay"))


@on("unstable")
@pytest.mark.last
def test_a_pool_spreads(pair: Pair) -> None:
    home, _ = pair
    alone = home.user(f"touch enough; nomig {POOL}; rm enough")
    home.configure(balancing={"automatic": True})
    pool = home.start(f"mosrun --wide {POOL}")
    pool.goes_on()
    places = f"for pid in $(pgrep -P {pool.pid}); do cat /run/openmosix/hpc/pid/$pid/where; done"
    wait_for("a worker away", lambda: set(home.root(places).split()) - {"0"}, 2 * PATIENCE_S, pause=5)
    pool.goes_on()
    home.user("touch enough")
    assert (pool.wait(), set(pool.lines)) == (0, {alone})
    home.user("rm enough")


@on("unstable")
@pytest.mark.last
def test_threads_outlive_the_reset_of_their_host(pair: Pair) -> None:
    """The job writes to a file that nobody opens meanwhile, so its point stays valid."""
    home, host = pair
    before = recovered(home)
    job = home.start(f"{THREADS} >numbers")

    def goes_on() -> None:
        size = int(home.user("stat -c %s numbers"))
        wait_for("more output", lambda: int(home.user("stat -c %s numbers")) > size + 6)

    goes_on()
    job.migrate(host.number)
    goes_on()
    host.reset()
    wait_for("the recovery", lambda: recovered(home) > before, 3 * PATIENCE_S, pause=5)
    goes_on()
    assert job.where() == home.number
    job.signal("USR1")
    assert job.wait() == 7
    job.lines = home.user("cat numbers; rm numbers").splitlines()
    job.assert_no_line_lost()
    pair.wait_until_ready()
