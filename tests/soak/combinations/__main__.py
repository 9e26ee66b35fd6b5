"""Plays the rounds of consecutive seeds, on several hosts at once, and goes on after a wrong one.

The exit status is 0 only if all were right, and something was placed, moved or saved.
"""

import argparse
import itertools
import os
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed

from omlab.cluster import Cluster
from omlab.kernel import reset_ignored_internal_signals
from omlab.node import Node
from tests.soak.combinations.jobs.combination import CHOICES
from tests.soak.combinations.plans import JOB_ACTIONS, TIMINGS, RoundPlan, Timing, draw_round, named_round
from tests.soak.combinations.rounds import Round
from tests.soak.combinations.stage import combinations_lab
from tests.soak.combinations.tally import Tally

_STAGGER_S = 5.0
"""Between the first rounds of two hosts, since the start of a round takes most of its processor time."""
_SEEDS_MAX = 100_000


def main() -> int:
    parser = _parser()
    options = parser.parse_args()
    timing = TIMINGS[options.timeouts]
    try:
        named = [_plan(name, options) for name in options.names]
    except ValueError as error:
        parser.error(str(error))
    rounds = options.rounds or len(named) or (1 if options.plan else _SEEDS_MAX)
    plans = itertools.islice(itertools.cycle(named) if named else _drawn(options), rounds)
    if options.plan:
        print("\n".join(f"{name}\n{plan}" for name, plan in plans))
        return 0
    reset_ignored_internal_signals()
    end = time.monotonic() + 60 * options.minutes
    in_time = itertools.takewhile(lambda _: time.monotonic() < end, plans)
    total, failed = Tally.empty(), []
    for number, (is_balanced, series) in enumerate(itertools.groupby(in_time, lambda one: one[1].is_balanced)):
        hosts = 1 if is_balanced else min(options.hosts, rounds)
        with combinations_lab(
            f"combos{os.getpid()}-{number}", hosts, timing, is_balanced=is_balanced, desk=options.desk
        ) as cluster:
            failed += _play(cluster, series, timing, total, options.keep)
    print(f"{total}\nwrong rounds: {'; '.join(failed) or 'none'}")
    return 0 if not failed and total.verdicts["right"] else 1


def _parser() -> argparse.ArgumentParser:
    words = "".join(f"\n  {kind:9} {' '.join(some)}" for kind, some in {**CHOICES, "SECONDS:": JOB_ACTIONS}.items())
    parser = argparse.ArgumentParser(
        prog="python -m tests.soak.combinations",
        description=__doc__,
        epilog=f"A NAME is like make,flock,placed,2:cut,9:return.  Its words, each default first:{words}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="SEED|NAME", help="play only these rounds, or these jobs")
    parser.add_argument("--seed", type=int, default=1, help="of the first round (default: 1)")
    parser.add_argument("--rounds", type=int, help="end after so many")
    parser.add_argument("--minutes", type=float, default=60.0, help="for how long rounds are started (default: 60)")
    parser.add_argument("--having", metavar="WORD,...", help="skip the seeds in which no job has all these words")
    parser.add_argument("--plan", action="store_true", help="print the plans, and play nothing")
    parser.add_argument("--keep", action="store_true", help="keep the files and logs of right rounds too")
    parser.add_argument("--desk", action="store_true", help="on nodes with nscd and a desktop")
    parser.add_argument("--hosts", type=int, default=2, help="rounds at a time (default: 2)")
    parser.add_argument("--jobs", type=int, default=2, help="in a round (default: 2)")
    parser.add_argument("--batches", type=int, default=2, help="in a round (default: 2)")
    parser.add_argument("--timeouts", choices=TIMINGS, default="short", help="'real' are those of an installation")
    return parser


def _plan(name: str, options: argparse.Namespace) -> tuple[str, RoundPlan]:
    if name.isdigit():
        return f"seed {name}", draw_round(int(name), TIMINGS[options.timeouts], options.jobs, options.batches)
    return name, named_round(name)


def _drawn(options: argparse.Namespace) -> Iterator[tuple[str, RoundPlan]]:
    for seed in range(options.seed, options.seed + _SEEDS_MAX):
        name, plan = _plan(str(seed), options)
        if not options.having or plan.has_job_with(options.having.split(",")):
            yield name, plan


def _play(
    cluster: Cluster, plans: Iterator[tuple[str, RoundPlan]], timing: Timing, total: Tally, always_keep: bool
) -> list[str]:
    """Adds to `total`, and returns the names of the wrong rounds."""
    home, *others = cluster.nodes.values()
    lock, is_ending = threading.Lock(), threading.Event()
    failed: list[str] = []

    def next_plan() -> tuple[str, RoundPlan] | None:
        with lock:
            return None if is_ending.is_set() else next(plans, None)

    def keep_playing(home: Node, host: Node) -> None:
        is_ending.wait(_STAGGER_S * (host.number - 2))
        for name, plan in iter(next_plan, None):
            played = Round(home, host, plan, timing)
            wrong = played.play(always_keep)
            verdict = "WRONG" if wrong else "right" if played.tally.verdicts["right"] else "not counted"
            verdict += f"; see {played.kept_in}" if played.kept_in else ""
            with lock:
                total.add(played.tally)
                failed.extend([name] * bool(wrong))
                print(f"{time.strftime('%T')} {name}: {verdict}", *wrong, sep="\n  ", flush=True)

    with ThreadPoolExecutor(len(others)) as threads:
        try:
            for lane in as_completed([threads.submit(keep_playing, home, host) for host in others]):
                lane.result()
        finally:
            is_ending.set()
    return failed


if __name__ == "__main__":
    sys.exit(main())
