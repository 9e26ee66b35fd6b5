"""With AppArmor enforcing, a process keeps its profile or is refused."""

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
