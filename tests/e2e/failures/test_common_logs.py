"""A job outlives its host although others write or follow its log, and no line is lost or comes twice."""

import contextlib
from collections.abc import Iterator

import pytest

from omlab.process import PIPE
from tests.support.clusters import ask
from tests.support.disks import cover_tmp
from tests.support.fault_lab import PYTHON, FaultLab
from tests.support.recovery_lab import crash_guests, outlook, recovery_lab
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]
COUNT = """
import contextlib, itertools, os, sys, time
name, path = sys.argv[1], sys.argv[2:]
inputs = [open(__file__) for _ in range(50)]  # to close such a file shows nothing, so the lines stay held
for number in itertools.count():
    if inputs and number % 5 == 0:
        inputs.pop().close()
    with open(path[0], "a") if path else contextlib.nullcontext(sys.stdout) as log:
        log.write(f"{name} {number}\\n"), log.flush()
    if os.path.exists("/tmp/stop/now"):
        break
    time.sleep(0.02)
print(name, "lines", number + 1)
"""
RUN = f"{PYTHON} /tmp/count.py"
LOGS = {
    "one-offset": f"{{ {RUN} job & echo $! >&3; {RUN} other & }} 3>&1 >log",
    "appended": f"{RUN} job >>log & echo $!; {RUN} other >>log &",
    "reopened": f"{RUN} job log >>log & echo $!; {RUN} other >>log &",
    "followed": f": >log; {RUN} job >log & echo $!; tail -n +1 -s 0.1 --pid $! -f log >followed &",
}


@pytest.fixture(scope="module")
def lab(run_label: str) -> Iterator[FaultLab]:
    with recovery_lab(f"{run_label}-logs", "point_share = 0.2\n", "") as lab:
        cover_tmp(lab.home, "ext4")
        lab.home.path_of("/tmp/count.py").write_text(COUNT)
        yield lab


@contextlib.contextmanager
def logging_job(lab: FaultLab, start: str) -> Iterator[int]:
    """Yields its PID once the lines that it writes on the host appear, and checks the log afterwards."""
    where = lab.home.run(["sh", "-c", "rm -rf /tmp/stop; mkdir /tmp/stop; mktemp -d"], user="om").stdout.strip()
    log, followed = lab.home.path_of(f"{where}/log"), lab.home.path_of(f"{where}/followed")
    with lab.home.popen(["sh", "-c", f"{start}\nwait"], user="om", directory=where, stdout=PIPE) as shell:
        try:
            pid = int(shell.stdout.readline())
            lab.home.wait_for(lambda: log.exists() and "job 9" in log.read_text(), "its first lines")
            ask(lab.home, "migrate", pid=pid, to=2)
            count = log.read_text().count("job")
            lab.home.wait_for(lambda: log.read_text().count("job") > count + 30, "its lines from the host")
            yield pid
        finally:
            lab.home.path_of("/tmp/stop/now").touch()
        shell.wait(60)
    lines = [line.split() for line in log.read_text().splitlines()]
    for name in {"job", *(line[0] for line in lines)}:
        *numbered, last = (line[1:] for line in lines if line[0] == name)
        assert (numbered, last) == ([[str(n)] for n in range(len(numbered))], ["lines", str(len(numbered))])
    assert not followed.exists() or followed.read_text() == log.read_text()
    lab.wait_clean()


@pytest.mark.parametrize("kind", ["one-offset", "followed", *(slow(one) for one in ("appended", "reopened"))])
def test_the_job_goes_on_at_home(lab: FaultLab, kind: str) -> None:
    with logging_job(lab, LOGS[kind]) as pid:
        crash_guests(lab.host)
        lab.home.wait_for(lambda: not outlook(lab.home, pid)["where"], "its recovery")


@pytest.mark.slow
def test_a_job_that_comes_home_has_all_its_lines(lab: FaultLab) -> None:
    with logging_job(lab, LOGS["one-offset"]) as pid:
        ask(lab.home, "migrate", pid=pid, to="home")


@pytest.mark.slow
def test_a_job_that_ends_away_has_all_its_lines(lab: FaultLab) -> None:
    with logging_job(lab, LOGS["followed"]):
        pass
