"""Which programs are learned, and which of them rest."""

import pytest

from balancer.links import LAN, LinkSpeed
from balancer.starts.lifetimes import PROGRAMS_MAX, BusyJob, Executable, Lifetimes, PlacedRun
from balancer.starts.slow_hosts import CACHED_S

GCC, CC1, POOL = Executable("/gcc"), Executable("/cc1"), Executable("/pool")
SCRIPT = Executable("/bash", 7)
GOOD = PlacedRun(1000, GCC, "ended", cpu_s=0.3, home_cpu_s=0.1)


def compilers(*parents: int, cpu_s: float = 0.05, driver: Executable = GCC) -> list[BusyJob]:
    return [BusyJob(1000, CC1, cpu_s, parent, driver) for parent in parents]


def runs_of(program: Executable, *parents: int) -> list[BusyJob]:
    return [BusyJob(1000, program, 0.05, parent, Executable("/xargs")) for parent in parents]


def test_only_a_compiler_is_learned_in_place_of_its_child() -> None:
    cross = Executable("/usr/bin/aarch64-linux-gnu-g++-12")
    assert Lifetimes().observe(compilers(10, 11, driver=Executable(cross.path, 7)), 0) == [cross]
    assert Lifetimes().observe(compilers(10, 11, driver=Executable("/usr/bin/timeout")), 0) == [CC1]
    assert Lifetimes([GCC]).observe(compilers(10, 10), 0) == []


def test_a_script_with_one_child_at_a_time_is_learned() -> None:
    assert Lifetimes().observe([*runs_of(SCRIPT, 10, 10), *compilers(20, driver=SCRIPT)], 0) == [SCRIPT]


def test_a_launcher_starts_at_home_only_if_its_child_is_placed() -> None:
    child = BusyJob(1000, POOL, 1.0, 20, SCRIPT, (SCRIPT,))
    placed, unknown, resting = Lifetimes([SCRIPT, POOL]), Lifetimes([SCRIPT]), Lifetimes([SCRIPT, POOL])
    resting.note(PlacedRun(1000, POOL, "recalled", "x"), 0)
    for lifetimes, expected in (placed, [(1000, SCRIPT)]), (unknown, []), (resting, [(1000, POOL)]):
        lifetimes.observe([child], 0)
        assert lifetimes.resting(1) == expected


def test_a_compiler_is_no_launcher_but_its_wrapper_is() -> None:
    lifetimes = Lifetimes([GCC, SCRIPT])
    lifetimes.observe([BusyJob(1000, CC1, 1.0, 20, GCC, (GCC, SCRIPT))], 0)
    assert lifetimes.resting(1) == [(1000, SCRIPT)]


def test_only_a_compiler_can_be_announced() -> None:
    lifetimes = Lifetimes()
    assert lifetimes.expect([GCC, Executable("/usr/bin/make"), Executable("/usr/bin/xz")]) == [GCC]
    assert (lifetimes.expect([GCC]), lifetimes.programs) == ([], [GCC])


def test_make_is_never_learned() -> None:
    assert Lifetimes().observe(runs_of(Executable("/usr/bin/make"), 10, 11), 0) == []


@pytest.mark.parametrize("name", ["ld", "x86_64-linux-gnu-ld.bfd", "ld.lld"])
def test_a_linker_is_neither_learned_nor_remembered(name: str) -> None:
    lifetimes = Lifetimes([linker := Executable(f"/usr/bin/{name}")])
    lifetimes.observe(runs_of(linker, 10, 11), 0)
    assert lifetimes.programs == []


def test_a_program_starts_at_home_for_as_long_as_it_has_several_busy_children() -> None:
    known, unknown = Lifetimes([SCRIPT]), Lifetimes()
    for lifetimes in known, unknown:
        for now in 0, 50:
            lifetimes.observe(compilers(20, 20, driver=SCRIPT), now)
    assert (known.resting(109), known.resting(110)) == ([(1000, SCRIPT)], [])
    assert [unknown.observe(runs_of(SCRIPT, 10, 10), now) for now in (109, 110)] == [[], [SCRIPT]]


def test_the_forked_workers_of_a_pool_teach_nothing() -> None:
    assert Lifetimes().observe([BusyJob(1000, SCRIPT, 1.0, 20, SCRIPT)] * 4, 0) == []


def test_one_kind_of_run_does_not_make_a_compiler_rest_for_others() -> None:
    lifetimes, plain, odd = Lifetimes([GCC]), Executable(GCC.path, 1), Executable(GCC.path, 2)
    assert lifetimes.note(PlacedRun(1000, odd, "recalled", "x"), 0) is not None
    assert (lifetimes.resting(1), lifetimes.programs) == ([(1000, odd)], [GCC])
    assert lifetimes.observe(compilers(10, 11, driver=plain), 1) == []


def test_a_rest_ends_when_the_script_has_been_edited() -> None:
    lifetimes = Lifetimes([SCRIPT])
    lifetimes.note(PlacedRun(1000, SCRIPT, "recalled", "x"), 10)
    lifetimes.note_change(1000, SCRIPT, changed_at=9)
    assert lifetimes.resting(20) == [(1000, SCRIPT)]
    lifetimes.note_change(1000, SCRIPT, changed_at=11)
    assert lifetimes.resting(20) == []


def test_good_runs_make_the_next_rest_a_first_one() -> None:
    lifetimes, bad = Lifetimes([GCC]), PlacedRun(1000, GCC, "recalled", "x")
    rests = [lifetimes.note(run, now) for run, now in [(bad, 0), *[(GOOD, 100)] * 32, *[(bad, 100)] * 8]]
    assert [rest.length_s for rest in rests if rest] == [60, 60]


def test_two_runs_that_crawl_are_enough() -> None:
    lifetimes, run = Lifetimes([CC1]), PlacedRun(1000, CC1, "ended", cpu_s=0.05, home_cpu_s=0.5)
    assert [lifetimes.note(run, 0) is None for _ in range(2)] == [True, False]


def test_one_run_or_runs_without_cpu_time_teach_nothing() -> None:
    assert Lifetimes().observe(compilers(10, cpu_s=5, driver=POOL), 0) == []
    assert Lifetimes().observe(compilers(10, 11, cpu_s=0.01, driver=POOL), 0) == []


def test_a_compiler_is_learned_from_its_first_run() -> None:
    rustc = Executable("/home/user/.rustup/toolchains/stable/bin/rustc")
    assert Lifetimes().observe([BusyJob(1000, rustc, 0.01, 10)], 0) == [rustc]


@pytest.mark.parametrize(
    ("run", "times", "words"),
    [
        (PlacedRun(1000, GCC, "ended", cpu_s=0.002), 8, "only 2 ms"),
        (PlacedRun(1000, GCC, "ended", cpu_s=0.1, home_cpu_s=0.5), 32, "wait more"),
        (PlacedRun(1000, GCC, "refused", "it is native"), 8, "it is native"),
        (PlacedRun(1000, GCC, "recalled", "it called mount"), 1, "it called mount"),
    ],
)
def test_a_bad_program_rests_for_its_user_and_its_child_is_tried(run: PlacedRun, times: int, words: str) -> None:
    lifetimes = Lifetimes([GCC])
    *before, rest = (lifetimes.note(run, 0) for _ in range(times))
    assert not any(before)
    assert rest is not None
    assert words in rest.why
    assert (lifetimes.resting(59), lifetimes.resting(60)) == ([(1000, GCC)], [])
    assert lifetimes.observe(compilers(10, 11), 1) == [CC1]
    *_, again = (lifetimes.note(run, 100) for _ in range(times))
    assert again is not None
    assert again.until == 220


def test_slow_runs_are_forgiven_if_home_gets_as_little() -> None:
    lifetimes = Lifetimes([GCC])
    for _ in range(4):
        lifetimes.observe_delivery(cpu_s=1, delay_s=9, share=0.5)
    assert not any(lifetimes.note(PlacedRun(1000, GCC, "ended", cpu_s=0.1, home_cpu_s=0.5), 0) for _ in range(40))


def test_a_compiler_is_not_judged_by_the_runs_that_fill_the_caches() -> None:
    lifetimes, cold = Lifetimes([GCC]), PlacedRun(1000, GCC, "ended", cpu_s=0.05, home_cpu_s=2.0)
    assert not any(lifetimes.note(run, 0) for run in [*[cold] * 12, *[GOOD] * 40])


def test_a_stage_that_passes_much_data_is_no_longer_placed() -> None:
    lifetimes = Lifetimes([SCRIPT])
    assert lifetimes.observe([BusyJob(1000, SCRIPT, 1.0, parent, is_streaming=True) for parent in (10, 11)], 0) == []
    assert lifetimes.observe(runs_of(SCRIPT, 10, 10), 1) == lifetimes.programs == []


def test_two_busy_stages_are_learned_only_after_they_have_had_time_to_pass_their_data():
    def learned(cpu_s, pipes):
        return Lifetimes().observe([BusyJob(1000, SCRIPT, cpu_s, 10, pipes=frozenset(pipe)) for pipe in pipes], 0)

    assert learned(0.1, "aa") == []
    assert learned(1.5, "aa") == learned(0.1, "ab") == [SCRIPT]


def test_a_rare_recall_or_short_run_is_forgiven() -> None:
    lifetimes = Lifetimes([GCC])
    runs = [*[GOOD] * 10, PlacedRun(1000, GCC, "recalled", "x"), *[PlacedRun(1000, GCC, "ended", cpu_s=0.001)] * 10]
    assert not any(lifetimes.note(run, 0) for run in runs * 3)


def test_the_program_that_was_used_longest_ago_is_forgotten() -> None:
    lifetimes = Lifetimes([GCC, *(Executable(f"/{number}") for number in range(PROGRAMS_MAX - 1))])
    lifetimes.note(GOOD, 0)
    lifetimes.observe(compilers(10, 10, driver=POOL), 0)
    assert (len(lifetimes.programs), lifetimes.programs[0].path, lifetimes.programs[-2:]) == (
        PROGRAMS_MAX,
        "/1",
        [GCC, CC1],
    )


LINKS = {2: LAN, 3: LAN, 4: LinkSpeed(0.01, 2e6)}


def ended_on(node: int, program: Executable, cpu_s: float, home_cpu_s: float) -> PlacedRun:
    return PlacedRun(1000, program, "ended", "", cpu_s, home_cpu_s, node=node, has_slow_link=LINKS[node].is_slow)


@pytest.mark.parametrize("program", [GCC, POOL])
def test_a_program_that_is_slow_on_one_host_rests_only_there(program: Executable) -> None:
    lifetimes = Lifetimes([program])
    for _ in range(32):
        assert not lifetimes.note(ended_on(2, program, 0.3, 0.1), 0)
        assert not lifetimes.note(ended_on(3, program, 0.3, 3.0), 0)
    bars = [lifetimes.bars(LINKS, now).of(uid, program) for uid, now in ((1000, 59), (1001, 59), (1000, 60))]
    assert bars == [{3, 4}, {4}, {4}]


@pytest.mark.parametrize("program", [GCC, POOL])
def test_a_slow_link_is_never_blamed_on_the_program(program: Executable) -> None:
    lifetimes = Lifetimes([program])
    assert not any(lifetimes.note(ended_on(4, program, 2.0, 30.0), 0) for _ in range(64))
    assert lifetimes.bars(LINKS, 1).of(1000, program) == {4}


def test_a_program_that_is_slow_on_several_hosts_rests_on_all() -> None:
    lifetimes = Lifetimes([GCC])
    assert any(lifetimes.note(ended_on(2 + number % 2, GCC, 0.1, 0.5), 0) for number in range(32))


@pytest.mark.parametrize(("cpu_s", "seconds", "barred"), [(3.0, 100, {4}), (3.0, 300, set()), (0.3, 300, {4})])
def test_a_slow_link_is_for_long_runs_of_a_program_in_long_use(cpu_s: float, seconds: int, barred: set[int]) -> None:
    lifetimes = Lifetimes([GCC])
    for now in range(seconds):
        lifetimes.note(ended_on(2, GCC, cpu_s, 0.1), now)
    bars = lifetimes.bars(LINKS, seconds)
    assert bars.of(1000, Executable(GCC.path, 7)) == bars.of_file(GCC.path) == barred


def test_a_host_that_has_the_files_is_used_at_once_by_the_next_build() -> None:
    lifetimes = Lifetimes([GCC])
    lifetimes.note(ended_on(4, GCC, 3.0, 1.0), 0)
    assert [lifetimes.bars(LINKS, now).of(1000, GCC) for now in (CACHED_S - 1, CACHED_S)] == [set(), {4}]
