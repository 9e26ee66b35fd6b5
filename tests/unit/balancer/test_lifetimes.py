"""Which programs are learned, and which of them rest."""

import pytest

from balancer.lifetimes import PROGRAMS_MAX, BusyJob, Executable, Lifetimes, PlacedRun

GCC, CC1, POOL = Executable("/gcc"), Executable("/cc1"), Executable("/pool")
GOOD = PlacedRun(1000, GCC, "ended", cpu_s=0.3, home_cpu_s=0.1)


def compilers(*parents: int, cpu_s: float = 0.05, driver: Executable = GCC) -> list[BusyJob]:
    return [BusyJob(1000, CC1, cpu_s, parent, driver) for parent in parents]


def test_the_driver_is_learned_unless_it_has_several_busy_children() -> None:
    assert Lifetimes().observe(compilers(10, 11), 0) == [GCC]
    assert Lifetimes().observe(compilers(10, 10, driver=POOL), 0) == [CC1]
    assert Lifetimes([GCC]).observe(compilers(10, 10), 0) == []


def test_by_default_only_a_compiler_is_placed_with_children() -> None:
    cross = Executable("/usr/bin/aarch64-linux-gnu-g++-12")
    assert Lifetimes(allows_all=False).observe(compilers(10, 11, driver=cross), 0) == [cross]
    lifetimes = Lifetimes([POOL], allows_all=False)
    assert lifetimes.observe(compilers(10, 11, driver=POOL), 0) == [CC1]
    assert lifetimes.observe([BusyJob(1000, POOL, 1.0, parent) for parent in (10, 11)], 0) == []
    lifetimes.note(PlacedRun(1000, CC1, "ended", cpu_s=1.0, had_children=True), 0)
    assert (lifetimes.programs, lifetimes.is_barred(POOL), lifetimes.is_barred(CC1)) == ([], True, True)


def test_two_runs_that_crawl_are_enough() -> None:
    lifetimes, run = Lifetimes([CC1]), PlacedRun(1000, CC1, "ended", cpu_s=0.05, home_cpu_s=0.5)
    assert [lifetimes.note(run, 0) is None for _ in range(2)] == [True, False]


def test_one_run_or_runs_without_cpu_time_teach_nothing() -> None:
    assert Lifetimes().observe(compilers(10, cpu_s=5, driver=POOL), 0) == []
    assert Lifetimes().observe(compilers(10, 11, cpu_s=0.01, driver=POOL), 0) == []


def test_a_compiler_is_learned_from_its_first_run() -> None:
    rustc = Executable("/home/user/.rustup/toolchains/stable/bin/rustc")
    assert Lifetimes(allows_all=False).observe([BusyJob(1000, rustc, 0.01, 10)], 0) == [rustc]


@pytest.mark.parametrize(
    ("run", "times", "words"),
    [
        (PlacedRun(1000, GCC, "ended", cpu_s=0.002), 8, "only 2 ms"),
        (PlacedRun(1000, GCC, "ended", cpu_s=0.1, home_cpu_s=0.5), 8, "wait more"),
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
    assert not any(lifetimes.note(PlacedRun(1000, GCC, "ended", cpu_s=0.1, home_cpu_s=0.5), 0) for _ in range(20))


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
