"""An upgrade by apt from the last release, on a node that is the home of jobs and the host of another."""

from tests.vm.machine import WORKER, Machine
from tests.vm.packages import package
from tests.vm.pair import Pair, on
from tests.vm.waiting import PATIENCE_S

# Its children are born away. A faster loop would keep an emulated node busy.
SHELL_LOOP = "bash -c 'while sleep 10; do echo $((++n)); done'"
CHECKPOINT = "before the upgrade"


def daemon_pid(machine: Machine) -> int:
    return int(machine.root("systemctl show --property MainPID --value omdiscd"))


def record_history(machine: Machine) -> None:
    collector = machine.start("openmosixcollector --foreground", user="root")
    collector.wait_for_line("collecting")
    machine.root(f"openmosixcollector -n '{CHECKPOINT}'")
    collector.signal("TERM")
    assert collector.wait() == 0


@on("previous")
def test_an_upgrade_keeps_jobs_settings_and_history(pair: Pair) -> None:
    upgraded, old = pair
    upgraded.put(package(), "/tmp/openmosix.deb")
    away = {
        upgraded.start(f"{WORKER} idle"): old,
        upgraded.start(SHELL_LOOP): old,
        old.start(f"{WORKER} idle"): upgraded,
    }
    for job, host in away.items():
        job.goes_on()
        job.migrate(host.number)
    record_history(upgraded)
    upgraded.root("mosctl setspeed 12345")
    files = "sha256sum /etc/openmosix/cluster.key /etc/openmosix/openmosix.toml"
    files_before, daemon_before = upgraded.root(files), daemon_pid(upgraded)

    upgraded.root("apt-get install -y /tmp/openmosix.deb", timeout=3 * PATIENCE_S)
    pair.wait_until_ready()

    assert daemon_pid(upgraded) not in (0, daemon_before)
    assert upgraded.root(files) == files_before
    assert "12345" in upgraded.root("mosctl getspeed")
    assert CHECKPOINT in upgraded.root("openmosixcollector --export json")
    for job, host in away.items():
        job.goes_on()
        assert job.where() == host.number

    for machine, other in ((upgraded, old), (old, upgraded)):
        assert other.address in machine.user("showmap")
        job = machine.start(f"{WORKER} idle")
        job.goes_on()
        refusal = job.try_to_migrate(other.number)
        assert refusal.status != 0
        assert f"upgrade openMosix on node {old.number}" in refusal.output
        job.goes_on()

    for job in away:
        job.migrate("home")
        job.goes_on()
        assert job.where() == job.home.number
        job.signal("TERM")
        assert job.wait() == 128 + 15
        job.assert_no_line_lost()
