"""The README's steps for real machines, typed on a Debian 12 and a Debian 13 that have never had openMosix."""

import shlex

from tests.vm.images import CONFIG, SCALE, toml
from tests.vm.machine import WORKER, Machine
from tests.vm.packages import package
from tests.vm.pair import Pair, on
from tests.vm.waiting import PATIENCE_S


def install(machine: Machine) -> None:
    settings = shlex.quote(toml({"timeouts": {"scale": SCALE}}))
    machine.root(f"mkdir dist /etc/openmosix; printf %s {settings} >{CONFIG}")
    machine.put(package(machine.spec.release), "dist/openmosix_amd64.deb")
    machine.root("apt install ./dist/openmosix_*.deb", timeout=3 * PATIENCE_S)


@on("bare")
def test_the_readme_makes_a_cluster(pair: Pair) -> None:
    one, two = pair
    pair.each(install)
    (join,) = (line for line in one.root("mosctl invite").splitlines() if line.startswith("mosctl join "))
    two.root(join)
    pair.wait_until_ready()
    two.root("mosctl doctor", timeout=2 * PATIENCE_S)

    job = one.start(f"{WORKER} idle")
    job.goes_on()
    job.migrate(two.number)
    job.goes_on()
    assert job.where() == two.number
    job.signal("USR1")
    assert job.wait() == 7
    job.assert_no_line_lost()
