"""The catcher's count of the processes that run at home, with real processes."""

import os
import subprocess

from balancer.starts.slots import Slots
from omdiscd.placement.home_load import HomeLoad


def test_a_chain_of_programs_that_wait_for_each_other_counts_once() -> None:
    slots = Slots()
    home = HomeLoad(slots)
    shell = ["sh", "-c", '"$@"; exit', "sh"]
    argv = [*shell, *shell, "sh", "-c", "echo $$; read line"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as driver:
        home.replace({os.getpid(): 1.0}, 0.0)
        home.add(driver.pid, 1.0)
        home.add(int(driver.stdout.readline()), 2.0)
        home.update()
        assert slots.home_load == 1


def test_a_compiler_that_waits_for_a_node_does_not_take_up_homes_processor() -> None:
    slots = Slots()
    home, waiting = HomeLoad(slots), os.getppid()
    home.replace({os.getpid(): 1.0, waiting: 0.8}, 0.0)
    home.replace({os.getpid(): 1.0, waiting: 0.6}, 1.0, {waiting})
    assert slots.home_load == 1
