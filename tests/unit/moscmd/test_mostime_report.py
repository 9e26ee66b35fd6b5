"""The report of mostime."""

import msgspec

from moscmd.mostime_report import CommandTimes, is_sized_by_home, lines_of, name_refusals, summary_of
from omdiscd.core.command_tally import CauseCount, ProgramUse
from omprotocol.reason import HOME_HAD_ROOM


def report(times: CommandTimes, *programs: ProgramUse, is_complete: bool = True) -> list[str]:
    use = {"is_complete": is_complete, "programs": msgspec.to_builtins(programs, str_keys=True)}
    return lines_of(summary_of(times, use))


def test_what_was_not_measured_is_divided_and_marked() -> None:
    recall = CauseCount("came home", "it was about to map /a", "Copy it.", 1)
    assert report(
        CommandTimes(10.0, 8.0, 12.0),
        ProgramUse("sim", 2, 1, False, {0: 3.0, 3: 1.0}, {0: 1.0, 3: 2.5}, [CauseCount("stayed", "no", "", 1), recall]),
        ProgramUse("gcc", 40, 30, True, {0: 1.0, 2: 10.0}, {0: 3.0}),
        ProgramUse("sed", 1, 0, True, {0: 0.0}),
    ) == [
        "mostime: 10.0 s real, 20.0 s CPU, 60 % of it on other nodes",
        "  gcc: 40+ runs, 30 away; ~4.0 s at home, 10.0 s on node 2",
        "  sim: 2 runs, 1 away; ~4.0 s at home, ~2.0 s on node 3",
        "    1 came home: it was about to map /a.",
        "    1 stayed at home: no.",
        "  + short runs at home may be uncounted; ~ estimated from samples",
    ]


def test_it_says_what_it_could_not_see() -> None:
    assert report(CommandTimes(1.0, 0.5, 0.0), is_complete=False)[1:] == [
        "  0.5 s at home were used by processes that ended before the balancer saw them.",
        "  Some runs are missing or have not ended yet.",
    ]
    uncredited = report(CommandTimes(9.0, 0.0, 0.0), ProgramUse("sim", 1, 1, False, {2: 6.0}, {2: 2.5}))
    assert uncredited[-1] == "  The last seconds of CPU time before a process left its host or ended there are missing."


def test_many_programs_and_nodes_take_few_lines() -> None:
    by_node = dict.fromkeys(range(2, 12), 0.1)
    lines = report(CommandTimes(9.0, 0.0, 100.0), *(ProgramUse(f"job{n}", 10, 10, False, by_node) for n in range(100)))
    assert lines[6:] == [
        "  job5: 10 runs, 10 away; 1.0 s on 10 nodes",
        "  94 other programs: 940 runs, 940 away; 94.0 s on 10 nodes",
    ]


def test_processes_that_nobody_has_waited_for_count_as_far_as_they_were_seen() -> None:
    first, _, note = report(CommandTimes(9.0, 0.0, 0.0), ProgramUse("sim", 4, 0, False, {0: 8.0}, {0: 4.0}))
    assert first == "mostime: 9.0 s real, 8.0 s CPU, none of it on other nodes"
    assert "has not waited for all its processes" in note


def test_the_most_frequent_cause_comes_first() -> None:
    returns = [CauseCount("came home", f"rare {letter}", "Do that.", 1) for letter in "abc"]
    use = ProgramUse("sim", 18, 3, False, {0: 1.0}, {}, [*returns, CauseCount("stayed", "common", "", 15)])
    lines = report(CommandTimes(1.0, 1.0, 0.0), use)
    assert (lines[2], lines[-1]) == ("    15 stayed at home: common.", "    1 came home: rare c.")


def test_a_client_of_a_job_queue_is_told_that_its_jobs_were_missed() -> None:
    assert report(CommandTimes(60.0, 0.05, 0.0))[1].endswith("as a job queue does, those processes were missed.")


def test_a_command_is_sized_by_home_if_it_fills_it_and_nothing_else_keeps_its_runs() -> None:
    def is_sized(cpu_s: float, runs: int, code: str, mean_busy: float = 0.0) -> bool:
        use = ProgramUse("sim", runs, 0, False, {0: cpu_s}, {}, [CauseCount("stayed", "why", "", runs, code)])
        plain = {"is_complete": True, "programs": msgspec.to_builtins([use], str_keys=True)}
        return is_sized_by_home(summary_of(CommandTimes(10.0, cpu_s, 0.0), plain), mean_busy, 4)

    assert is_sized(38.0, 4, HOME_HAD_ROOM)
    assert is_sized(10.0, 4, HOME_HAD_ROOM, mean_busy=3.9), "under a quota"
    assert not is_sized(10.0, 40, HOME_HAD_ROOM), "one after another"
    assert not is_sized(38.0, 1, HOME_HAD_ROOM), "threads"
    assert not is_sized(38.0, 4, "unknown"), "they could not have left"


def test_a_refusal_by_all_nodes_replaces_the_causes_of_the_moment() -> None:
    def told(refusals: dict[int, str]) -> list[str]:
        causes = [CauseCount("stayed", "no link yet", "", 6), CauseCount("stayed", "room", "", 2, HOME_HAD_ROOM)]
        programs = msgspec.to_builtins([ProgramUse("gcc", 8, 0, False, {0: 1.0}, {}, causes)], str_keys=True)
        summary = summary_of(CommandTimes(1.0, 1.0, 0.0), {"is_complete": True, "programs": programs})
        name_refusals(summary, refusals)
        return [line.strip() for line in lines_of(summary)[2:]]

    assert told({2: "uid 1000 is pat."}) == [
        "6 stayed at home: node 2 takes none of your jobs: uid 1000 is pat.",
        "2 stayed at home: room.",
    ]
    assert told({2: "uid 1000 is pat", 3: ""}) == [
        "6 stayed at home: no link yet.",
        "2 stayed at home: room.",
        "Node 2 takes none of your jobs: uid 1000 is pat.",
    ]
