"""What polkit answers when a desktop's automatic suspend meets the sleep lock."""

import pytest

from tests.vm.pair import Pair, on
from tests.vm.scenario_desktop import is_kept_awake
from tests.vm.terminal import at_the_seat
from tests.vm.waiting import wait_for

# logind's question to polkit.  A real Suspend fails with ESTALE on this machine before polkit's answer shows.
ASK = "! pkcheck --action-id org.freedesktop.login1.suspend-ignore-inhibit --process $$"


@on("newest")
@pytest.mark.last
def test_only_the_locks_of_others_ask_for_a_password(pair: Pair) -> None:
    _, desktop = pair
    wait_for("the end of an earlier lock", lambda: not is_kept_awake(desktop), pause=5)
    other = desktop.start("systemd-inhibit --what=sleep sh -c 'echo held; exec sleep 1000'", user="root")
    other.wait_for_line("held")
    with at_the_seat(desktop) as terminal:
        assert "requires authentication" in terminal.run(ASK)
        desktop.end_jobs()
        desktop.configure(balancing={"keep_awake": "always"})
        wait_for("the lock", lambda: is_kept_awake(desktop), pause=5)
        assert "Not authorized" in terminal.run(ASK)
