"""The last line of mostime, on three nodes with two processors each."""

import msgspec
import pytest

from balancer.facts import PeerFacts
from balancer.reasons import NotMoved, StartsHere
from moscmd.mosctl.nproc import UsableProcessors
from moscmd.mostime_advice import add_advice
from moscmd.mostime_report import CommandTimes, lines_of, summary_of
from omdiscd.core.command_load import CommandLoad
from omdiscd.core.command_tally import CauseCount, ProgramUse
from omdiscd.following.service import CommandUse

HOSTS = [PeerFacts(node, 0.0, 0.0, 1.0, 2.0, 0.0, 0.0, 0.0) for node in (2, 3)]
FULL = [1.0] * 2, [2, 2, 3, 3]
OVERLOADED = [1.0] * 6, []
ONLY_HOME = [1.0] * 2, []


def stayed(why, runs=2, cpu_s=20.0):
    return CauseCount("stayed", why.sentence, why.advice, runs, why.code, cpu_s)


def report(ticks, *causes, is_wide=False):
    """A tick has the demands of the processes at home, and the hosts of the others."""
    load = CommandLoad()
    for demands, away_on in ticks:
        load.tick(demands, away_on, HOSTS, is_crowded=sum(demands) > 2)
    runs, cpu_s = sum(one.runs for one in causes), sum(one.home_cpu_s for one in causes)
    programs = [ProgramUse("sim", runs, 0, False, {0: cpu_s}, {}, list(causes))]
    use = CommandUse(True, programs, load.mean_busy, load.at_once, load.unused_share, load.missed_share)
    plain = msgspec.to_builtins(use, str_keys=True)
    summary = summary_of(CommandTimes(10.0, cpu_s, 10.0 * len(ticks[0][1])), plain)
    add_advice(summary, plain, UsableProcessors(6, 2, [2, 3]), is_wide=is_wide)
    assert [line for line in lines_of(summary) if summary["advice"] in line] == lines_of(summary)[-1:]
    return summary


def test_the_cause_with_the_most_cpu_time_counts_and_not_the_most_frequent():
    causes = stayed(NotMoved.TOO_SHORT, 50, 2.0), stayed(NotMoved.LOCKED, 1, 8.0), stayed(NotMoved.NODES_BUSY)
    assert report([OVERLOADED], *causes)["advice"].endswith(f"{NotMoved.LOCKED.sentence}. {NotMoved.LOCKED.advice}")
    assert report([FULL], *causes[:2])["advice"].endswith("100 % busy. More or faster nodes would help most.")


def test_it_never_says_that_nothing_helps_while_a_node_is_idle_and_home_overloaded():
    for why in (*NotMoved, *StartsHere):
        told = str(report([OVERLOADED], stayed(why)))
        assert "Nothing" not in told
        assert "faster nodes" not in told


@pytest.mark.parametrize(
    ("ticks", "cause", "is_wide", "words"),
    [
        ([ONLY_HOME], stayed(StartsHere.HOME_HAD_ROOM), False, "with mosrun --wide, or tell it to run 12 jobs"),
        ([ONLY_HOME] * 9 + [FULL], stayed(StartsHere.HOME_HAD_ROOM), True, "that number. Tell it to run 6 workers"),
        ([([1.0], [2])], stayed(NotMoved.NODES_BUSY), True, "about 2 at once"),
        ([([8.0], [])], stayed(NotMoved.NODES_BUSY, 1), True, "Divide its work among 6 processes"),
        ([ONLY_HOME, FULL], stayed(StartsHere.HOME_HAD_ROOM), True, "50 % idle, mostly while it ran few"),
        ([OVERLOADED, FULL], stayed(NotMoved.IMPORTING), True, "50 % idle, mostly while home was overloaded"),
    ],
)
def test_without_an_obstacle_the_loads_decide(ticks, cause, is_wide, words):
    assert words in report(ticks, cause, is_wide=is_wide)["advice"]


@pytest.mark.parametrize(
    ("measured", "unmeasured", "away_s", "words"),
    [
        ({}, {2: 40.0}, 8.0, "16 runs of sim were moved for 0.5 s of work each"),
        ({}, {2: 40.0}, 80.0, "More or faster nodes"),
        ({2: 8.0}, {}, 8.0, "More or faster nodes"),
    ],
    ids=["brief moves", "long moves", "placed"],
)
def test_hosts_that_are_busy_with_brief_moves_are_not_too_few(measured, unmeasured, away_s, words):
    programs = [ProgramUse("sim", 32, 16, False, {0: 8.0} | measured, unmeasured, [stayed(NotMoved.NODES_BUSY)])]
    plain = msgspec.to_builtins(CommandUse(True, programs, 2.0, 6), str_keys=True)
    summary = summary_of(CommandTimes(10.0, 8.0, away_s), plain)
    add_advice(summary, plain, UsableProcessors(6, 2, [2, 3]), is_wide=True)
    assert words in summary["advice"]
