"""The steps of docs/admin/install.md, typed on a Debian 12 and a Debian 13 that have never had openMosix."""

import shlex

from tests.vm.cache import CHECKOUT
from tests.vm.images import CONFIG, SCALE, toml
from tests.vm.machine import WORKER, Machine
from tests.vm.packages import installed_files, package
from tests.vm.pair import Pair, on
from tests.vm.waiting import PATIENCE_S


def manual_block(containing: str) -> str:
    """The block of commands on the page about installing that contains this text."""
    page = (CHECKOUT / "docs/admin/install.md").read_text()
    (block,) = (block for block in page.split("```")[1::2] if containing in block)
    return block.strip()


def install(machine: Machine, *, from_package: bool, **sections: dict[str, object]) -> None:
    """From the package, or by `make install`. `make` has run in a chroot, which can reach the mirrors."""
    settings = shlex.quote(toml({"timeouts": {"scale": SCALE}, **sections}))
    machine.root(f"mkdir dist /etc/openmosix; printf %s {settings} >{CONFIG}")
    if not from_package:
        machine.put(installed_files(machine.spec.release), "dist/installed.tar")
        steps = manual_block("make install").replace("make install", "tar -C / -xf dist/installed.tar")
    else:
        machine.put(package(), "openmosix_amd64.deb")
        steps = manual_block("apt install ./").splitlines()[0]
    machine.root(steps, timeout=3 * PATIENCE_S)


@on("bare")
def test_the_manual_makes_a_cluster(pair: Pair) -> None:
    one, two = pair
    pair.each(lambda machine: install(machine, from_package=machine is two))
    one.root(f"echo {two.address} other >>/etc/hosts")
    *copying, doctor = manual_block("cluster.key").splitlines()
    one.root("\n".join(copying))
    pair.wait_until_ready()
    print(one.root(doctor, timeout=3 * PATIENCE_S))
    assert two.address in one.user("showmap")

    job = one.start(f"{WORKER} idle")
    job.goes_on()
    job.migrate(two.number)
    job.goes_on()
    assert job.where() == two.number
    job.signal("USR1")
    assert job.wait() == 7
    job.assert_no_line_lost()
