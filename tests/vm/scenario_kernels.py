"""Stock kernels: conformance rows on 6.1, and what takes a fallback on 6.1 or 6.12 (docs/admin/requirements.md)."""

import functools
import re
import shlex
from collections.abc import Sequence

import msgspec
import pytest

from tests.conformance import sample
from tests.conformance.on_node import Order
from tests.conformance.protocol import HOME_DIRECTORY, Verdict
from tests.conformance.rows import Row, all_rows, build
from tests.vm.cache import CHECKOUT
from tests.vm.debian import tree
from tests.vm.job import Job
from tests.vm.machine import WORKER, Machine
from tests.vm.pair import Pair, on
from tests.vm.waiting import PATIENCE_S

BUILT = "build/conformance-bookworm"
PYTHON = "/usr/lib/openmosix/venv/bin/python"
ON_NODE = "import runpy, sys; sys.path.append('.'); runpy.run_module('tests.conformance.on_node', {}, '__main__', True)"
"""The package's Python does not look for modules in the working directory."""
IN_PLACE = Verdict("pass")
# POSIX timers, eventfd semaphores, FUSE_EXPIRE_ONLY, MAP_DROPPABLE, and the vdso.
FALLBACKS = [
    "clocks/posix_timer",
    "clocks/timers_changed",
    "queues/semaphores",
    "filesystem/renamed_directory",
    "namesakes/rotated",
    "vdso/droppable",
    "vdso/differs",
    "vdso/differs_after_exec",
]


@pytest.fixture(scope="module", autouse=True)
def programs() -> None:
    build(CHECKOUT / BUILT, [f"--sysroot={tree(12)}"])


@functools.cache
def rows() -> dict[str, Row]:
    return {row.title: row for row in all_rows(CHECKOUT / BUILT)}


def run(home: Machine, parties: Sequence[Sequence[str]], *moves: int | str) -> dict[str, Verdict]:
    """The verdict of each row, which the user `om` starts at `home`."""
    order = Order([[rows()[title] for title in party] for party in parties], list(map(str, moves)), 2, 3 * PATIENCE_S)
    home.root(
        f"""
        if [ ! -d {HOME_DIRECTORY} ]; then
            install -d -o om {HOME_DIRECTORY} {HOME_DIRECTORY}/tests
            cp -r /mnt/{BUILT} {HOME_DIRECTORY}/programs
            cp -r /mnt/tests/conformance {HOME_DIRECTORY}/tests
        fi
        """
    )
    command = shlex.join([PYTHON, "-c", ON_NODE, msgspec.json.encode(order).decode()])
    output = home.user(f"cd {HOME_DIRECTORY}; {command} 2>&1", timeout=20 * PATIENCE_S)
    return msgspec.json.decode(output.splitlines()[-1], type=dict[str, Verdict])


def not_passed(verdicts: dict[str, Verdict]) -> dict[str, Verdict]:
    return {title: verdict for title, verdict in verdicts.items() if verdict.result != "pass"}


@on("12+12")
def test_two_rows_of_every_group_pass_on_the_oldest_kernel(pair: Pair) -> None:
    one, two = pair
    assert two.root("uname -r").startswith("6.1.")
    assert not_passed(run(one, sample.PARTIES, two.number, "home")) == {}


@on("unstable")
def test_two_rows_of_every_group_pass_on_the_newest_kernel(pair: Pair) -> None:
    one, two = pair
    assert not_passed(run(one, sample.PARTIES, two.number, "home")) == {}


def assert_in_place_both_ways(pair: Pair, party: list[str]) -> None:
    def round_trip(home: Machine, host: Machine) -> None:
        assert run(home, [party], host.number, "home") == dict.fromkeys(party, IN_PLACE)

    pair.both_ways(round_trip)


@on("12+13")
def test_a_process_comes_home_in_place_from_another_kernel(pair: Pair) -> None:
    assert_in_place_both_ways(pair, FALLBACKS)


@on("12+13")
def test_threads_inside_the_vdso_come_home_in_place(pair: Pair) -> None:
    assert_in_place_both_ways(pair, ["vdso/threads_inside"])


@on("12+13")
def test_a_job_that_ends_away_on_either_kernel_has_its_status(pair: Pair) -> None:
    def end_away(home: Machine, host: Machine) -> None:
        assert not_passed(run(home, [["exits/status"], ["exits/by_signal"]], host.number)) == {}

    pair.both_ways(end_away)


@on("12+13")
def test_memory_is_copied_while_it_runs_by_either_kind_of_tracking(pair: Pair) -> None:
    """Linux 6.1 has soft-dirty bits, and 6.12 write protection.  Each is the source twice."""

    def round_trip(home: Machine, host: Machine) -> None:
        job = home.start(f"{WORKER} large")
        job.goes_on()
        for destination in (host.number, "home"):
            said = job.migrate(destination)
            assert "pre-copy: " in said
            assert "stop-and-copy" not in said
            assert int(said.split(" bytes")[0].split()[-1]) < 60 << 20
            job.goes_on()
        job.signal("USR1")
        assert job.wait() == 7
        job.assert_no_line_lost()

    pair.both_ways(round_trip)


@pytest.fixture
def strict(pair: Pair) -> Machine:
    """The machine whose kernel refuses a write to a read-only page.  The byte is padding in the shell's ELF header."""
    one, two = pair
    write = "dd if=/dev/zero of=/proc/$$/mem bs=1 count=1 conv=notrunc seek=$((0x$(head -c12 /proc/$$/maps) + 9)); true"
    assert "Input/output error" in one.run(write).output
    assert "1+0 records out" in two.run(write).output
    return one


def start_protected(home: Machine, mib: int, variables: str = "") -> Job:
    """Its input comes from a process outside its tree."""
    feed = "exec < <(while echo; do sleep 5; done 2>/dev/null &); wait $!"
    job = home.start(f"bash -c '{feed}; exec env {variables} python3 /mnt/tests/e2e/programs/protected_pages.py {mib}'")
    job.wait_for_line("intact")
    return job


def protected_round_trip(home: Machine, host: Machine, variables: str = "") -> None:
    since = home.root("date +@%s")
    job = start_protected(home, 40, variables)
    for destination in (host.number, "home"):
        assert "pre-copy: " in job.migrate(destination)
        job.goes_on()
    assert set(job.lines) == {"ready", "intact"}
    journal = home.root(f"journalctl -o cat --since {since}")
    assert "no_page_stream" not in journal


@on("ptrace")
@pytest.mark.usefixtures("strict")
def test_protected_pages_move_and_return_by_the_page_stream(pair: Pair) -> None:
    pair.both_ways(protected_round_trip)


@on("ptrace")
@pytest.mark.usefixtures("strict")
@pytest.mark.parametrize("title", ["vdso/differs", "terminals/leaders_children"])
def test_code_is_patched_where_only_a_tracer_may(pair: Pair, title: str) -> None:
    assert_in_place_both_ways(pair, [title])


@on("ptrace")
def test_a_checkpoint_with_protected_pages_restarts(strict: Machine) -> None:
    job = start_protected(strict, 0)
    strict.user(f"migrate {job.pid} checkpoint protected.ckpt; kill {job.pid}")
    job.wait()
    restart = "echo | mosrun --restart protected.ckpt --force --new-input || echo $?; rm protected.ckpt"
    assert strict.user(restart).splitlines()[-2:] == ["intact", "7"]


def assert_trials_pass(machine: Machine) -> None:
    report = machine.run("mosctl doctor", user=machine.owner, timeout=3 * PATIENCE_S).output
    assert {"checkpoint", "move", "placement"} <= set(re.findall(r"^  ok +(\S+)", report, re.MULTILINE)), report


@on("ptrace")
def test_the_trials_of_the_doctor_pass(strict: Machine) -> None:
    assert_trials_pass(strict)


@on("newest")
def test_the_newest_kernel_of_debian_is_a_host(pair: Pair) -> None:
    """Shows a changed default before users have it."""
    newest, oldest = pair
    print(release := newest.root("uname -r"))
    assert int(release.split(".")[0]) >= 7
    protected_round_trip(oldest, newest)


@on("newest")
def test_the_newest_kernel_of_debian_is_a_home(pair):
    newest, oldest = pair
    job, advice = start_protected(newest, 0), "GLIBC_TUNABLES=glibc.pthread.rseq=0"
    assert advice in job.try_to_migrate(oldest.number).output
    job.goes_on()
    protected_round_trip(newest, oldest, advice)


@on("newest")
def test_the_doctor_on_the_newest_kernel_names_what_the_oldest_lacks(pair):
    newest, _ = pair
    report = newest.run("mosctl doctor", user=newest.owner, timeout=3 * PATIENCE_S).output
    assert {"checkpoint", "placement"} <= set(re.findall(r"^  ok +(\S+)", report, re.MULTILINE)), report
    assert "(rseq)" in report
