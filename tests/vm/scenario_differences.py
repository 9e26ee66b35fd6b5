"""The rows of docs/differences.md, and the refusals, that need a setting of the whole machine, or another processor."""

from tests.vm.machine import PROGRAMS, WORKER
from tests.vm.pair import Pair, on
from tests.vm.waiting import wait_for

CORE_PATTERN, CAUGHT = "/proc/sys/kernel/core_pattern", "/run/caught-core"


@on("12+12")
def test_the_program_of_the_host_gets_no_core_dump(pair: Pair) -> None:
    home, host = pair
    patterns = [(machine, machine.root(f"cat {CORE_PATTERN}").strip()) for machine in pair]
    try:
        pair.each(lambda machine: machine.root(f"echo '|/bin/dd of={CAUGHT}' >{CORE_PATTERN}"))
        job = home.start(f"{WORKER} idle")
        job.goes_on()
        job.migrate(host.number)
        job.signal("ABRT")
        assert job.wait() == 128 + 6
        assert home.run(f"mosrun -{host.number} sh -c 'kill -ABRT $$'; exit $?").status == 128 + 6
        assert host.run(f"test -e {CAUGHT}").status == 1
        host.run("sh -c 'kill -ABRT $$'")
        wait_for("the core of its own process", lambda: host.run(f"test -s {CAUGHT}").status == 0)
    finally:
        for machine, pattern in patterns:
            machine.root(f"echo '{pattern}' >{CORE_PATTERN}; rm -f {CAUGHT}")


@on("12+12")
def test_a_guest_is_not_swapped(pair: Pair) -> None:
    home, host = pair
    host.root("umask 77; dd if=/dev/zero of=/swap bs=1M count=512; mkswap /swap; swapon /swap")
    try:
        job, own = home.start(f"{WORKER} idle"), host.start(f"nomig {WORKER} idle")
        job.goes_on()
        own.goes_on()
        job.migrate(host.number)
        for group in ("user.slice", "openmosix.slice"):  # all that it can, and then it fails
            host.run(f"cd /sys/fs/cgroup/{group}; cat memory.current >memory.reclaim", user="root")
        assert host.root(f"grep VmSwap /proc/{own.pid}/status").split()[1] != "0"
        assert host.root("cat /sys/fs/cgroup/openmosix.slice/memory.swap.current").strip() == "0"
        job.goes_on()
    finally:
        host.root("swapoff /swap; rm /swap")


@on("intel+amd")
def test_no_move_between_unequal_processors_is_made_in_a_handler(pair: Pair) -> None:
    """The frame has room for the protection keys of node 2, so the kernel of node 1 would restore only its SSE part."""
    host, home = pair
    job = home.start(f"mosrun --no-recovery python3 {PROGRAMS}/waits_in_handler.py")
    job.wait_for_line("ready")
    wait_for("its handler", lambda: home.root(f"cat /proc/{job.pid}/syscall").startswith("34 "))
    assert "a signal handler has interrupted code" in home.run(f"migrate {job.pid} {host.number}").output
    job.signal("USR1")
    assert job.wait_for_line("ymm8") == f"ymm8 {'ff' * 32}"
