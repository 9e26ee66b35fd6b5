"""What polkit answers when a desktop's automatic suspend meets the sleep lock."""

import pytest

from tests.vm.pair import Pair, on
from tests.vm.scenario_desktop import is_kept_awake
from tests.vm.terminal import at_the_seat
from tests.vm.waiting import wait_for

# Cinnamon's call.  With no agent to show a dialog, the error says whether polkit has wanted one.
SUSPEND = "busctl call org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager Suspend b true"


@on("newest")
@pytest.mark.last
def test_only_the_locks_of_others_ask_for_a_password(pair: Pair) -> None:
    _, desktop = pair
    desktop.configure(balancing={"keep_awake": False})
    other = desktop.start("systemd-inhibit --what=sleep sh -c 'echo held; exec sleep 1000'", user="root")
    other.wait_for_line("held")
    with at_the_seat(desktop) as terminal:
        assert "Interactive authentication required" in terminal.run(f"! {SUSPEND}")
        desktop.end_jobs()
        desktop.configure(balancing={"keep_awake": "always"})
        wait_for("the lock", lambda: is_kept_awake(desktop), pause=5)
        assert "Access denied" in terminal.run(f"! {SUSPEND}")
