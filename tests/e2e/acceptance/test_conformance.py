"""Some rows of the conformance suite; `make conformance` runs them all."""

from pathlib import Path

import pytest

from migrated.linux import kernel_features
from omlab.cluster import Cluster
from tests.conformance.conversation import Run, Verdict, install
from tests.conformance.old_kernel import oldest_kernel
from tests.conformance.rows import Row, all_rows, build, chosen
from tests.support.capabilities import require
from tests.support.tiers import slow

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

ROWS = [
    ("registers/avx", "away, home"),
    ("signals/realtime", "away, home"),
    ("clocks/posix_timer", "away, home"),
    ("usage/timed", "away"),
    ("memory/mapped", "away, home"),
    ("files/shared_offset", "away, home"),
    ("pipes/last_data", "away, home"),
    ("sockets/unix_stream", "away, home"),
    ("unix/closed_at_home", "away, home"),
    ("internet/loopback_6", "away, home"),
    ("plumbing/whole_writes", "away"),
    ("rivals/appended", "away"),
    ("trees/renumbered", "away, home"),
    ("paths/deleted_for_good", "away, home"),
    ("identity/ids", "away, home"),
    ("rights/gives_up_root", "away, home"),
    ("servers/port_taken", "away"),
    ("namesakes/replaced_meanwhile", "away"),
]
SLOW_ROWS = [
    ("clocks/poll_timeout", "after failed moves"),
    ("datagrams/refused", "away, home"),
    ("devices/proc_parent", "away, on, home"),
    ("exits/unasked_everywhere", "away, on, home"),
    ("inherited/servers_unused", "away, home"),
    ("internet/same_port", "away, home"),
    ("internet/unaccepted", "away, home, away, home"),
    ("internet/with_itself", "away, on, home"),
    ("lying/several_unread", "away, home"),
    ("order/told_of_names", "away"),
    ("paths/linked_namesakes", "away"),
    ("paths/long_paths", "away, home"),
    ("plumbing/jobserver", "away"),
    ("queues/semaphores", "away, on, home"),
    ("rejoined/from_home", "away, home"),
    ("rivals/lock_closed", "away"),
    ("screens/vi", "away, home"),
    ("semaphores/counts", "away, home"),
    ("senders/group_born_away", "away, on, home"),
    ("stopped/unasked", "away, on, home"),
    ("streams/half_closed", "after failed moves"),
    ("streams/much_unread", "away, home, away, home"),
    ("terminals/leaders_children", "away, on, home"),
    ("threads/own_state", "away, home"),
    ("usage/parent", "away, home"),
    ("watches/inotify_begun_away", "away"),
]
NEEDS = {"usage/timed": ["time"], "screens/vi": ["vim.tiny"]}
IN_PLACE = [
    ("trees/executed_state", "away, home"),
    ("paths/tmpfile_linked", "away, on, home"),
    ("files/flags_changed", "away, home"),
    ("rights/memory_wishes", "away, home"),
    ("limits/guard_regions", "away, home"),
    ("vdso/differs", "away, on, home"),
]
SLOW_IN_PLACE = [
    ("paths/odd_names", "away, home"),
    ("rights/mapped_how", "away, home"),
    ("namesakes/rotated", "away, on, home"),
    ("paths/deleted_opened_twice", "away, home"),
    ("paths/opened_again", "away, home"),
    ("vdso/threads_inside", "away, on, home"),
    ("vdso/differs_after_exec", "away, home, away, home"),
]
ON_THE_OLDEST_KERNEL = [
    ("clocks/timers_changed", "away, home"),
    ("queues/semaphores", "away, home"),
    ("vdso/droppable", "away, home"),
    ("filesystem/renamed_directory", "away, home"),
]


@pytest.fixture(scope="module")
def rows(shared_cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Row]:
    built: Path = tmp_path_factory.mktemp("conformance")
    build(built)
    install(shared_cluster.nodes[1], built)
    titles = [title for title, _ in ROWS + SLOW_ROWS + IN_PLACE + SLOW_IN_PLACE + ON_THE_OLDEST_KERNEL]
    return {row.title: row for row in chosen(all_rows(built), titles)}


@pytest.mark.parametrize(
    ("title", "way"), [*ROWS, *(slow(*row) for row in SLOW_ROWS)], ids=[title for title, _ in ROWS + SLOW_ROWS]
)
def test_the_row_passes(cluster: Cluster, rows: dict[str, Row], title: str, way: str) -> None:
    require(*NEEDS.get(title, ()))
    verdict = Run(cluster, rows[title], way).verdict()
    assert (verdict.result, verdict.text) == ("pass", "")


@pytest.mark.parametrize(
    ("title", "way"),
    [*IN_PLACE, *(slow(*row) for row in SLOW_IN_PLACE)],
    ids=[title for title, _ in IN_PLACE + SLOW_IN_PLACE],
)
def test_the_process_is_restored_in_place(cluster: Cluster, rows: dict[str, Row], title: str, way: str) -> None:
    assert Run(cluster, rows[title], way).verdict() == Verdict("pass")


@pytest.mark.parametrize(("title", "way"), ON_THE_OLDEST_KERNEL, ids=[title for title, _ in ON_THE_OLDEST_KERNEL])
def test_it_needs_no_new_kernel(cluster: Cluster, rows: dict[str, Row], title: str, way: str) -> None:
    with oldest_kernel(cluster.nodes.values()):
        assert Run(cluster, rows[title], way).verdict() == Verdict("pass")


def test_an_old_kernel_refuses_guard_regions(cluster: Cluster, rows: dict[str, Row]) -> None:
    with oldest_kernel([cluster.nodes[2]]):
        verdict = Run(cluster, rows["limits/guard_regions"], "away").verdict()
    if kernel_features.has(kernel_features.Feature.GUARD_REGION_SCAN):
        assert verdict.result == "refused"
        assert "guard regions, for which node 2 needs Linux 6.15" in verdict.text
    else:  # then the program has none
        assert verdict == Verdict("pass")


def test_a_refused_process_keeps_running_at_home(cluster: Cluster, rows: dict[str, Row]) -> None:
    refused = Row("trees", "traced", (), "")
    verdict = Run(cluster, refused, "away").verdict()
    assert verdict.result == "refused"
    assert "traced by process" in verdict.text
