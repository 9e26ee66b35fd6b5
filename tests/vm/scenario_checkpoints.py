"""Jobs of `mosrun --checkpoint` across a reboot, a kernel upgrade and a power cut."""

import json

import pytest

from tests.vm.machine import Machine
from tests.vm.pair import Pair, on
from tests.vm.waiting import wait_for

JOB = "python3 /mnt/tests/e2e/programs/saved_job.py threads clocks reopened"
ALL_LINES = "\n".join(map(str, range(60)))


def start(machine: Machine, name: str, options: str = "") -> None:
    """From a script in a login session, which a shutdown ends before any service unless it is told to wait."""
    script = f"mosrun --checkpoint saved {options} {JOB}; touch next-step"
    machine.user(f"mkdir {name}; cd {name}; sh -c '{script}' </dev/null >log 2>&1 &")
    wait_for("the job", lambda: has(machine, f"{name}/log", "waiting 20") and state(machine, name) == "running")


def has(machine: Machine, file: str, text: str) -> bool:
    return text in machine.run(f"cat {file}", user="om").output


def state(machine: Machine, name: str) -> str:
    jobs = json.loads(machine.user("mosrun --list --json"))["data"]["jobs"]
    return next((job["state"] for job in jobs if job["path"].endswith(f"/{name}/saved")), "")


def reboot(machine: Machine) -> None:
    machine.power_off()
    machine.power_on()
    print(machine.root("journalctl --unit openmosix-checkpoints --lines 40"))  # shown if the scenario fails


def go_on(machine: Machine, name: str, step: int, until: tuple[str, str]) -> None:
    machine.user(f"touch {name}/go-{step}")
    file, text = until
    try:
        wait_for(text, lambda: has(machine, f"{name}/{file}", text))
    finally:
        print(machine.run(f"tail {name}/log {name}/saved.out", user="om").output)


def assert_exact_end(machine: Machine, name: str) -> None:
    go_on(machine, name, 40, ("saved.out", "has ended with status 7"))
    assert machine.user(f"cat {name}/out") == ALL_LINES
    assert machine.user(f"wc -l <{name}/reopened; test ! -e {name}/next-step; rm -r {name}") == "60"


@on("12+13")
@pytest.mark.last
def test_a_job_outlives_two_reboots(pair: Pair) -> None:
    def scenario(machine: Machine) -> None:
        start(machine, "rebooted")
        machine.root("systemctl restart omdiscd openmosix")
        assert machine.user("find rebooted -name 'saved*' -type f") == ""
        reboot(machine)
        go_on(machine, "rebooted", 20, ("log", "waiting 40"))
        wait_for("its saver", lambda: state(machine, "rebooted") == "running")
        reboot(machine)
        assert_exact_end(machine, "rebooted")

    pair.each(scenario)
    pair.wait_until_ready()


@on("12+13")
@pytest.mark.last
def test_a_job_outlives_an_upgrade_of_kernel_and_libraries(pair: Pair) -> None:
    """qemu is given the kernel, so the second machine stands for the first after its upgrade."""
    old, new = pair
    start(old, "upgraded")
    old.root("systemctl stop openmosix-checkpoints; kill $(pgrep -u om -f 'touch next-ste[p]')")
    kept = "home/om/upgraded var/lib/openmosix/checkpoints"
    old.root(f"tar -C / -c {kept} | ssh {new.address} tar -C / -x; cd /; rm -r {kept}")
    old.root("systemctl start openmosix-checkpoints")
    reboot(new)
    go_on(new, "upgraded", 20, ("log", "waiting 40"))
    assert_exact_end(new, "upgraded")
    pair.wait_until_ready()


@on("12+13")
@pytest.mark.last
def test_nothing_restarts_after_a_power_cut(pair: Pair) -> None:
    def scenario(machine: Machine) -> None:
        start(machine, "cut", "--every 20")
        wait_for("a checkpoint of its wait", lambda: not machine.run("grep -q '^19$' cut/saved", user="om").status)
        wait_for("its entry", lambda: "not yet" not in machine.user("mosrun --list"))
        machine.reset()
        assert state(machine, "cut") == "interrupted"
        assert "boot.restarting" not in machine.root("journalctl --boot --unit openmosix-checkpoints")
        machine.user("touch cut/go-20 cut/go-40")
        assert machine.run("mosrun --restart cut/saved", user="om").status == 125
        assert machine.run("mosrun --restart cut/saved --force", user="om").status == 7
        assert machine.user("cat cut/out; rm -r cut") == ALL_LINES

    pair.each(scenario)
    pair.wait_until_ready()
