"""A few basic rows of the conformance suite; `make conformance` runs them all."""

from __future__ import annotations

from pathlib import Path

import pytest

from migrated.linux import kernel_features
from omlab.cluster import Cluster
from tests.conformance.conversation import Run, Verdict, install
from tests.conformance.old_kernel import oldest_kernel
from tests.conformance.rows import Row, all_rows, build, chosen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]

ROWS = [
    ("registers/avx", "away, home"),
    ("signals/realtime", "away, home"),
    ("senders/group_born_away", "away, on, home"),
    ("clocks/posix_timer", "away, home"),
    ("clocks/poll_timeout", "after failed moves"),
    ("signals/alarm_during_move", "after failed moves"),
    ("clocks/sleep_with_child", "away, home"),
    ("stopped/unasked", "away, on, home"),
    ("usage/own", "away, on, home"),
    ("usage/never_back", "away, home, away, home"),
    ("usage/children", "away, home"),
    ("usage/timed", "away"),
    ("usage/parent", "away, home"),
    ("screens/vi", "away, home"),
    ("devices/proc_parent", "away, on, home"),
    ("threads/own_state", "away, home"),
    ("memory/mapped", "away, home"),
    ("files/shared_offset", "away, home"),
    ("files/mapping_written", "away, on, home"),
    ("order/told_of_writes", "away"),
    ("order/told_of_changes", "away"),
    ("order/told_of_names", "away"),
    ("pipes/in_flight", "away, home"),
    ("pipes/last_data", "away, home"),
    ("lying/several_unread", "away, home"),
    ("terminals/own_window", "away, on, home"),
    ("terminals/pty_far_apart", "away, on, home"),
    ("terminals/pty_contested", "away, home, away, home"),
    ("sockets/unix_stream", "away, home"),
    ("terminals/leaders_children", "away, on, home"),
    ("sockets/answers_at_once", "away, on, home"),
    ("unix/stream", "away, on, home"),
    ("unix/datagrams", "away, home"),
    ("unix/closed_at_home", "away, home"),
    ("unix/closed_away", "away, home"),
    ("unix/calls_everywhere", "away, on, home"),
    ("unix/logs_everywhere", "away, home"),
    ("unix/called_everywhere", "away, on, home"),
    ("internet/loopback_6", "away, home"),
    ("internet/both_families", "away, on, home"),
    ("datagrams/unread", "away, on, home"),
    ("datagrams/refused", "away, home"),
    ("datagrams/group", "away, home"),
    ("streams/much_unread", "away, on, home"),
    ("streams/half_closed", "away, on, home"),
    ("internet/unaccepted", "away, on, home"),
    ("streams/half_closed", "after failed moves"),
    ("internet/unaccepted", "after failed moves"),
    ("internet/threaded", "away, home"),
    ("internet/with_itself", "away, on, home"),
    ("internet/busy_with_itself", "away, on, home"),
    ("servers/chosen_ports", "away, on, home"),
    ("inherited/used", "away, on, home"),
    ("inherited/unused", "away, home"),
    ("inherited/servers_unused", "away, home"),
    ("plumbing/whole_writes", "away"),
    ("plumbing/left_over", "away, home"),
    ("plumbing/both_ends", "away, on, home"),
    ("plumbing/looks_under_a_wrapper", "away, on, home"),
    ("plumbing/readers_leave", "away"),
    ("plumbing/orphan_closes", "away"),
    ("plumbing/jobserver", "away"),
    ("rivals/appended", "away"),
    ("rivals/lock_closed", "away"),
    ("rivals/written_in_turns", "away, on, home"),
    ("rivals/growing_in_the_tree", "away"),
    ("watches/inotify_begun_away", "away"),
    ("watches/files_in_directory", "away, home"),
    ("rivals/replaced", "away"),
    ("rivals/one_offset_while_moving", "away, home, away, home"),
    ("rivals/seeks_by_one_offset", "away, home"),
    ("rivals/nameless_output", "away, on, home"),
    ("rivals/deleted_output", "away, home, away, home"),
    ("queues/empty_datagrams", "away, home"),
    ("queues/events_away", "away, home, away, home"),
    ("sockets/unix_listening_away", "away, on, home"),
    ("memory/memfd", "away, home, away, home"),
    ("files/deleted", "away, home, away, home"),
    ("trees/renumbered", "away, home"),
    ("rejoined/from_behind", "away, home"),
    ("behind/terminal", "away, home"),
    ("behind/begins_to_listen", "away, home, away, home"),
    ("identity/ids", "away, home"),
    ("identity/executed_names", "away, home, away, home"),
    ("identity/renamed", "away, home"),
    ("identity/signals_parent", "away, on, home"),
    ("exits/unasked_everywhere", "away, on, home"),
    ("ipc/lock", "away, on, home"),
    ("ipc/undone", "away, home"),
    ("semaphores/counts", "away, home"),
    ("semaphores/waits", "away, on, home"),
    ("semaphores/guarded_pipe", "away"),
    ("rights/gives_up_root", "away, home"),
    ("rights/shuts_itself_in", "away, home"),
    ("rights/hard_limits", "away, home"),
    ("rights/takes_turns", "away, on, home"),
    ("servers/port_taken", "away"),
    ("paths/deleted_for_good", "away, on, home"),
    ("paths/long_paths", "away, home"),
    ("queues/fifo_end", "away"),
    ("queues/fifo_without_blocking", "away"),
    ("paths/directories_made_again", "away, on, home"),
    ("paths/linked_elsewhere", "away, on, home"),
    ("paths/linked_namesakes", "away"),
    ("namesakes/replaced_meanwhile", "away"),
    ("limits/highest_descriptors", "away"),
    ("limits/data", "away, home"),
    ("limits/no_writable_code", "away"),
]
IN_PLACE = [
    ("trees/executed_state", "away, home"),
    ("paths/tmpfile_linked", "away, on, home"),
    ("paths/odd_names", "away, home"),
    ("files/flags_changed", "away, home"),
    ("queues/fifos_kept", "away, home"),
    ("fifos/server", "away, home"),
    ("rights/memory_wishes", "away, home"),
    ("rights/mapped_how", "away, home"),
    ("namesakes/rotated", "away, on, home"),
    ("paths/deleted_opened_twice", "away, home"),
    ("paths/opened_again", "away, home"),
    ("limits/guard_regions", "away, home"),
    ("vdso/threads_inside", "away, on, home"),
    ("vdso/differs", "away, on, home"),
    ("vdso/differs_after_exec", "away, home, away, home"),
]
ON_THE_OLDEST_KERNEL = [
    ("clocks/timers_changed", "away, home"),
    ("queues/semaphores", "away, home"),
    ("vdso/droppable", "away, home"),
    ("filesystem/renamed_directory", "away, home"),
]


@pytest.fixture(scope="module")
def rows(whole_run_cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Row]:
    built: Path = tmp_path_factory.mktemp("conformance")
    build(built)
    install(whole_run_cluster.nodes[1], built)
    return {
        row.title: row
        for row in chosen(all_rows(built), [title for title, _ in ROWS + IN_PLACE + ON_THE_OLDEST_KERNEL])
    }


@pytest.mark.parametrize(("title", "way"), ROWS, ids=[title for title, _ in ROWS])
def test_the_row_passes(cluster: Cluster, rows: dict[str, Row], title: str, way: str) -> None:
    verdict = Run(cluster, rows[title], way).verdict()
    assert (verdict.result, verdict.text) == ("pass", "")


@pytest.mark.parametrize(("title", "way"), IN_PLACE, ids=[title for title, _ in IN_PLACE])
def test_the_process_is_restored_in_place(cluster: Cluster, rows: dict[str, Row], title: str, way: str) -> None:
    assert Run(cluster, rows[title], way).verdict() == Verdict("pass", behind=False)


@pytest.mark.parametrize(("title", "way"), ON_THE_OLDEST_KERNEL, ids=[title for title, _ in ON_THE_OLDEST_KERNEL])
def test_it_needs_no_new_kernel(cluster: Cluster, rows: dict[str, Row], title: str, way: str) -> None:
    with oldest_kernel(cluster.nodes.values()):
        assert Run(cluster, rows[title], way).verdict() == Verdict("pass", behind=False)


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
