"""Home does not answer: no wait for it is unbounded, and a guest can be killed on its host."""

from collections.abc import Iterator
from subprocess import TimeoutExpired

import pytest

from migrated.guest.root import CLOSING_TIMEOUT_S
from omlab.process import PIPE
from tests.support.clusters import own_cluster
from tests.support.fault_lab import FaultLab, Program, held

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


@pytest.fixture(scope="module")
def lab_of_silence(run_label: str) -> Iterator[FaultLab]:
    with own_cluster(3, f"{run_label}-silent", start_daemon=False) as cluster:
        yield FaultLab(cluster, brief=(3,))


@pytest.fixture
def lab(lab_of_silence: FaultLab) -> Iterator[FaultLab]:
    yield lab_of_silence
    lab_of_silence.wait_clean()


def stop_server(lab: FaultLab, program: Program) -> int:
    """Home's file server is stopped, and the body waits for it.  Returns the server's PID."""
    server = lab.file_server(lab.home_shim(program.pid))
    lab.home.run(["/bin/bash", "-c", f"kill -STOP {server}"])
    place = lab.host.path_of(f"/proc/{lab.body()}/wchan")
    lab.host.wait_for(lambda: "request_wait_answer" in place.read_text(), "a body that waits")
    return server


@pytest.mark.slow
def test_a_guest_that_waits_for_home_can_be_killed_where_it_is(lab: FaultLab) -> None:
    with Program(lab, "stopped") as program:
        assert program.move().result().returncode == 0
        server = stop_server(lab, program)
        lab.kill(lab.host, lab.body())
        guests = lab.host.path_of("/run/openmosix/guests")
        lab.host.wait_for(lambda: not list(guests.glob("*/guest.json")), "the end of the guest")
        lab.home.run(["/bin/bash", "-c", f"kill -CONT {server}"])
        lab.home.wait_for(lambda: f"process.recovered pid={program.pid} " in lab.home.log(), "its recovery")
        program.goes_on()
        program.ends()


def test_a_guest_that_is_cut_off_can_be_killed_where_it_is(lab: FaultLab) -> None:
    with Program(lab, "cut") as program:
        assert program.move().result().returncode == 0
        guests = lab.host.path_of("/run/openmosix/guests")
        lab.host.link("down")
        try:
            lab.kill(lab.host, lab.body())
            lab.host.wait_for(lambda: not list(guests.glob("*/guest.json")), "the end of the guest")
        finally:
            lab.host.link("up")
        program.goes_on()  # to home it is a lost host
        program.ends()
        lab.wait_for_map()


def test_no_wait_for_home_exceeds_lease_and_grace_time(lab: FaultLab) -> None:
    brief = lab.at_home_on(3)
    with Program(brief, "nobody") as program:
        assert program.move().result().returncode == 0
        stop_server(brief, program)
        program.was_killed()


WRITER = """
import os, select
with open("/tmp/last-words", "w", buffering=1) as log:
    count = 0
    while not select.select([0], [], [], 0.005)[0]:
        count += log.write("a line\\n")
    count += sum(log.write("at the end\\n") for _ in range(500))
    os.write(1, b"%d" % count)
    os._exit(7)
"""


def test_the_last_writes_arrive_when_home_is_slow(lab: FaultLab) -> None:
    with lab.home.popen(["/usr/bin/python3", "-c", WRITER], stdin=PIPE, stdout=PIPE) as process:
        lab.home.wait_for(lab.home.path_of("/tmp/last-words").exists, "the first line")
        lab.home.run(["migrate", str(process.pid), str(lab.host.number)])
        assert process.stdin is not None
        server = lab.file_server(lab.home_shim(process.pid))
        lab.home.run(["/bin/bash", "-c", f"kill -STOP {server}"])
        process.stdin.write(b"end")
        with pytest.raises(TimeoutExpired):
            process.wait(2 * CLOSING_TIMEOUT_S)
        lab.home.run(["/bin/bash", "-c", f"kill -CONT {server}"])
        said, _ = process.communicate()
        assert process.returncode == 7
        assert lab.home.path_of("/tmp/last-words").stat().st_size == int(said)


def test_a_file_server_that_dies_at_its_start_is_noticed(lab: FaultLab) -> None:
    with Program(lab, "server") as program:
        with held(lab.home, "home-accepted") as reached:
            mover = program.move()
            lab.kill(lab.home, lab.file_server(reached()))
        assert mover.result().returncode == 255
        assert "too long" not in mover.result().stderr
        program.goes_on()
        program.ends()
