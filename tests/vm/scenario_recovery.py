"""A machine is reset while it works for the other one."""

import json

import pytest

from tests.vm.machine import Machine
from tests.vm.pair import Pair, on
from tests.vm.scenario_builds import BUILD, WRITE_PROJECT
from tests.vm.waiting import PATIENCE_S, wait_for

SLOW_COMPILES = r"""
cd ~/project
rm part??.c
for file in part*.c; do
    for n in $(seq 100); do
        echo "__attribute__((used)) static int f$n(int x) { while (x > $n) x = x * x % 9973; return x; }"
    done >>$file
done
"""


def recovered(home: Machine) -> int:
    return int(json.loads(home.root("mosctl --json report"))["data"]["total"]["recovered"])


@on("12+12")
@pytest.mark.last
def test_a_build_outlives_the_reset_of_its_host(pair: Pair) -> None:
    home, host = pair
    home.user(WRITE_PROJECT + SLOW_COMPILES)
    script = BUILD.format(make="make")
    alone = home.user(script, timeout=10 * PATIENCE_S)
    home.configure(balancing={"automatic": True})
    wait_for("the catcher", lambda: home.run("grep -qsx om-catcher /proc/[0-9]*/comm").status == 0, pause=2)
    before = recovered(home)
    build = home.start(f"bash -ec '{script}'")
    wait_for("a compiler on the host", lambda: host.run("sleep 3; pgrep -x cc1").status == 0, 2 * PATIENCE_S)
    host.reset()
    assert build.wait(10 * PATIENCE_S) == 0
    assert build.lines == alone.splitlines()
    assert recovered(home) > before
    home.user("rm -r ~/project")
    pair.wait_until_ready()
