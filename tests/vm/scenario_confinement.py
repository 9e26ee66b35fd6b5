"""A process keeps its AppArmor profile and the network filter of its service, or is refused."""

import pytest

from tests.vm.machine import WORKER
from tests.vm.pair import Pair, on

PROFILE = "profile no-secrets flags=(attach_disconnected) { file, signal, unix, network, ptrace, deny /etc/fstab r, }"
CONFINES_ITSELF = """
import os, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
print("waiting", flush=True)
signal.sigwait({signal.SIGUSR1})
with open("/proc/self/attr/current", "w") as label:
    label.write("changeprofile no-secrets")
while True:
    try:
        open("/etc/fstab").close()
        print("read", flush=True)
    except PermissionError:
        print("denied", flush=True)
    time.sleep(0.5)
"""
STACKS_PROFILE = """
import signal, sys, threading
def confine():
    with open("/proc/thread-self/attr/current", "w") as label:
        label.write("stack no-secrets")
    print("stacked", flush=True)
    signal.pause()
threading.Thread(target=confine).start() if sys.argv[1] == "thread" else confine()
"""


@on("12+12")
def test_a_confined_process_is_refused_and_one_that_is_confined_away_stays_so(pair: Pair) -> None:
    home, host = pair
    pair.each(lambda machine: machine.root(f"echo '{PROFILE}' | apparmor_parser --replace"))
    confined = home.start(f"aa-exec -p no-secrets {WORKER} idle")
    confined.goes_on()
    refused = confined.try_to_migrate(host.number)
    assert (refused.status, "confined by a security module (no-secrets (enforce))" in refused.output) == (255, True)
    confined.goes_on()

    later = home.start(f"python3 -c '{CONFINES_ITSELF}'")
    later.wait_for_line("waiting")
    later.migrate(host.number)
    later.signal("USR1")
    later.goes_on()
    print(later.try_to_migrate("home"))
    later.goes_on()
    assert set(later.lines) == {"waiting", "denied"}


@on("12+12")
@pytest.mark.parametrize("who", ["process", "thread"])
def test_a_profile_that_is_stacked_with_unconfined_is_refused(pair: Pair, who: str) -> None:
    home, host = pair
    pair.each(lambda machine: machine.root(f"echo '{PROFILE}' | apparmor_parser --replace"))
    job = home.start(f"python3 -c '{STACKS_PROFILE}' {who}")
    job.wait_for_line("stacked")
    refused = job.try_to_migrate(host.number)
    assert "confined by a security module (no-secrets//&unconfined (enforce))" in refused.output
    assert (refused.status, job.where()) == (255, home.number)


@on("12+12")
@pytest.mark.parametrize(
    ("unit", "properties", "stays"),
    [
        ("fenced.service", "IPAddressDeny=any", True),
        ("fenced.slice", "IPAddressDeny=10.0.0.0/8 IPAccounting=yes", True),
        ("fenced.service", "IPAccounting=yes DevicePolicy=closed", False),
    ],
)
def test_only_a_network_filter_keeps_a_service_at_home(pair: Pair, unit: str, properties: str, stays: bool) -> None:
    home, host = pair
    pid = home.root(f"""
        systemd-run --quiet --unit=fenced --slice=fenced --uid=om -p StandardOutput=null -p Type=exec sleep 3600
        systemctl set-property --runtime {unit} {properties}
        systemctl show --value -p MainPID fenced
    """)
    try:
        moved = home.run(f"migrate {pid} {host.number}")
        assert ("a network filter on its cgroup fenced.service" in moved.output, moved.status) == (stays, 255 * stays)
    finally:
        home.root("systemctl stop fenced.slice; systemctl revert fenced.slice")
