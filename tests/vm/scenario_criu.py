"""CRIU on Debian 12 and 13. Between 4.1 and 4.2, shared memory arrives as zeros and the restore reports success."""

from tests.vm.machine import WORKER
from tests.vm.pair import Pair, on


@on("12+13")
def test_both_releases_have_the_same_criu(pair: Pair) -> None:
    on_12, on_13 = (machine.root("/usr/lib/openmosix/criu/bin/criu --version").splitlines()[0] for machine in pair)
    assert on_12.startswith("Version: ")
    assert on_12 == on_13


@on("12+13")
def test_shared_memory_arrives_in_both_directions(pair: Pair) -> None:
    one, two = pair
    jobs = {two: one.start(f"{WORKER} shared"), one: two.start(f"{WORKER} shared")}
    for host, job in jobs.items():
        job.goes_on()
        job.migrate(host.number)
        job.goes_on()
        job.migrate("home")
        job.goes_on()
        job.signal("USR1")
        assert job.wait() == 7
        job.assert_no_line_lost()
