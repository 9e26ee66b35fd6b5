"""An unchanged `make -j` starts its compilers on the other machine."""

import json

import pytest

from tests.vm.machine import Machine
from tests.vm.pair import Pair, on
from tests.vm.waiting import PATIENCE_S, wait_for

FILES = 24
WRITE_PROJECT = rf"""
rm -rf ~/project; mkdir ~/project; cd ~/project
for n in $(seq {FILES}); do
    printf '#include <stdio.h>\n__attribute__((constructor)) static void part(void) {{ puts("%s " __VERSION__); }}\n' \
        $n >part$n.c
done
echo 'int main(void) {{ return 0; }}' >main.c
printf 'CFLAGS = -O2\nprogram: $(patsubst %%.c,%%.o,$(sort $(wildcard *.c)))\n\t$(CC) -o $@ $^\n' >Makefile
"""
BUILD = "cd ~/project; rm -f program *.o; {make} -s -j4; sha256sum program *.o; ./program"


def placed_on(host: Machine) -> int:
    rows = json.loads(host.root("mosctl --json report"))["data"]["rows"]
    return sum(row["placed"] for row in rows if row["node"] == host.number)


def catchers_ended(home: Machine) -> int:
    return home.root("journalctl -b -o cat -u omdiscd").count("placement.catcher_ended")


def builds_on_both(home: Machine, host: Machine, make: str = "make", write_project: str = WRITE_PROJECT) -> None:
    build = BUILD.format(make=make)
    home.user(write_project)
    alone = home.user(build, timeout=3 * PATIENCE_S)
    home.configure(balancing={"automatic": True})
    wait_for("the catcher", lambda: home.run("grep -qsx om-catcher /proc/[0-9]*/comm").status == 0, pause=2)
    before = placed_on(host)
    assert home.user(build, timeout=5 * PATIENCE_S) == alone
    wait_for("compilers in the host's report", lambda: placed_on(host) > before, pause=2)
    home.user("rm -r ~/project")
    home.restore_settings()


@on("12+12", "12+13")
@pytest.mark.last
def test_a_build_is_placed_and_gives_the_same_program(pair: Pair) -> None:
    """The objects contain the compiler's version, so between releases they also show that it was home's."""
    one, two = pair
    builds_on_both(one, two)
    if one.spec.release != two.spec.release:
        builds_on_both(two, one)


@on("12+12")
@pytest.mark.last
def test_a_build_of_low_priority_is_placed_and_never_blocks_the_catcher(pair: Pair) -> None:
    """On Linux 6.1 the seize of each compiler waits for its exec.  A catcher that waited too would be killed."""
    home, host = pair
    before = catchers_ended(home)
    builds_on_both(home, host, "nice -n 19 make")
    assert catchers_ended(home) == before
