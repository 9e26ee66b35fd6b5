"""The tally behind mostime."""

from omdiscd.core.command_tally import OTHERS, PROCESSES_MAX, PROGRAMS_MAX, CommandTally, RunMember
from omprotocol.reason import NO_REASON, Reason

NO_ROOM, YOUNG = Reason("no room"), Reason("too young")


def causes(tally: CommandTally) -> list[tuple[int, str, str]]:
    return [(cause.runs, cause.what, cause.why) for use in tally.result() for cause in use.causes]


def test_thousands_of_runs_are_all_counted_also_when_pids_repeat() -> None:
    tally, runs = CommandTally(), 4 * PROCESSES_MAX
    tally.started(1, "gcc", 3, NO_REASON)
    for run in range(runs):
        pid, node = 2 + run % (PROCESSES_MAX + 2), run % 2 * 2
        tally.started(pid, "gcc", node, NO_ROOM)
        if node:
            tally.left_host(pid, node, 0.5, 1.0)
    tally.left_host(1, 3, 7.0, 9.0)
    (gcc,) = tally.result()
    assert (gcc.runs, gcc.runs_away, gcc.may_have_more) == (runs + 1, runs // 2 + 1, False)
    assert gcc.cpu_s == {2: runs / 4, 3: 7.0}
    assert causes(tally) == [(runs // 2, "stayed", "no room")]


def test_a_compiler_and_its_passes_are_one_run_whoever_sees_it_first() -> None:
    tally = CommandTally()
    tally.sampled(RunMember(11, 5, 10, "gcc"), 0.25, YOUNG, is_lasting=False)
    assert tally.result()[0].may_have_more
    tally.started(10, "gcc", 0, NO_ROOM)
    tally.sampled(RunMember(11, 5, 10, "gcc"), 1.0, Reason("a move would not pay"), is_lasting=True)
    tally.sampled(RunMember(12, 6, 10, "gcc"), 0.5, YOUNG, is_lasting=False)
    (gcc,) = tally.result()
    assert (gcc.runs, gcc.may_have_more, gcc.cpu_s) == (1, False, {0: 1.5})
    assert causes(tally) == [(1, "stayed", "no room")]


def test_the_most_frequent_reason_counts_and_numbers_do_not_tell_reasons_apart() -> None:
    tally = CommandTally()
    for pid in 10, 11:
        for second, why in enumerate(["it rests 9 s more", "it rests 8 s more", "it has a processor to itself"]):
            tally.sampled(RunMember(pid, 5, pid, "sim"), second, Reason(why), is_lasting=True)
    assert causes(tally) == [(2, "stayed", "it rests 8 s more")]


def test_a_moved_run_has_not_stayed_and_keeps_the_cause_of_its_recall() -> None:
    tally, member = CommandTally(), RunMember(10, 5, 10, "sim")
    tally.sampled(member, 1.0, NO_ROOM, is_lasting=True)
    tally.moved(member, 2)
    assert causes(tally) == []
    tally.sampled_away(10, 2, 2.0)
    tally.sampled_away(10, 2, 3.0)
    tally.sampled(RunMember(11, 6, 10, "half restored"), 0.0, NO_REASON, is_lasting=False)
    tally.came_home(10, Reason("it was about to map /a"))
    tally.came_home(10, Reason("a user asked"), is_guess=True)
    tally.sampled(member, 1.5, NO_ROOM, is_lasting=True)
    (sim,) = tally.result()
    assert (sim.runs, sim.runs_away, sim.cpu_s) == (1, 1, {0: 1.5, 2: 3.0})
    assert causes(tally) == [(1, "came home", "it was about to map /a")]


def test_a_new_process_with_an_old_pid_is_another_run() -> None:
    tally = CommandTally()
    tally.sampled(RunMember(10, 5, 10, "sim"), 2.0, NO_ROOM, is_lasting=True)
    tally.sampled(RunMember(10, 9, 10, "sim"), 1.0, NO_ROOM, is_lasting=True)
    assert [(use.runs, use.cpu_s) for use in tally.result()] == [(2, {0: 3.0})]


def test_programs_beyond_the_limit_are_added_up() -> None:
    tally = CommandTally()
    for pid in range(PROGRAMS_MAX + 10):
        tally.started(pid, f"job{pid}", 0, NO_ROOM)
    assert [(use.program, use.runs, use.causes) for use in tally.result()[PROGRAMS_MAX:]] == [(OTHERS, 10, [])]


def test_a_fork_becomes_a_run_of_its_own() -> None:
    tally = CommandTally()
    for pid in 11, 12:
        tally.sampled(RunMember(pid, 5, 10, "pool"), 0.125, NO_REASON, is_lasting=False)
        tally.sampled(RunMember(pid, 5, pid, "pool"), 1.0, NO_ROOM, is_lasting=True)
    tally.moved(RunMember(12, 5, 12, "pool"), 2)
    assert [(use.runs, use.runs_away, use.cpu_s) for use in tally.result()] == [(3, 1, {0: 2.0})]
    assert causes(tally) == [(1, "stayed", "no room")]


def test_a_run_that_its_host_could_not_start_has_stayed() -> None:
    tally = CommandTally()
    tally.started(10, "gcc", 2, NO_REASON)
    tally.left_host(10, 2, None, 0.0)
    tally.started(10, "gcc", 0, NO_ROOM)
    assert [(use.runs, use.runs_away) for use in tally.result()] == [(1, 0)]
    assert causes(tally) == [(1, "stayed", "no room")]


def test_a_run_that_renames_itself_is_counted_once_and_an_exec_begins_another():
    tally = CommandTally()

    def sample(pid, name, layout="a", file="/node"):
        tally.sampled(RunMember(pid, 5, pid, name, file, (layout,), seen_at=2.0), 1.0, NO_ROOM, is_lasting=True)

    tally.started(10, "job", 0, NO_ROOM, "/node", at=1.0)
    sample(10, "title")
    sample(11, "job")
    sample(11, "title")
    sample(12, "job")
    tally.started(12, "earlier title", 0, NO_ROOM, "/node", at=1.0)
    assert [(one.program, one.runs) for one in tally.result()] == [("job", 3)]
    sample(10, "next", layout="b")
    tally.started(11, "next", 0, NO_ROOM, "/node", at=3.0)
    sample(11, "sort", file="/sort")
    assert [(one.program, one.runs) for one in tally.result()] == [("job", 3), ("next", 2), ("sort", 1)]


def test_the_stages_of_a_pipeline_leave_and_return_with_their_idle_shell() -> None:
    tally = CommandTally()
    for pid, name, cpu_s in (11, "sim", 3.0), (12, "xz", 1.0):
        tally.sampled(RunMember(pid, 5, pid, name), cpu_s, NO_ROOM, is_lasting=True)
    tally.moved(RunMember(10, 5, 10, "sh"), 2, [11, 12, 13])
    tally.sampled_away(10, 2, 8.0)
    assert [(one.runs_away, one.cpu_s.get(2)) for one in tally.result()] == [(1, 6.0), (1, 2.0), (1, None)]
    tally.came_home(10, Reason("a recall"))
    tally.sampled(RunMember(11, 5, 11, "sim"), 5.0, NO_ROOM, is_lasting=True)
    assert [(cause.why, cause.home_cpu_s) for cause in tally.result()[0].causes] == [("a recall", 5.0)]
