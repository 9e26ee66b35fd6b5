"""`python -m tests.soak`: everyday programs on three nodes, balanced and placed, with random moves and faults.

Each job's output and exit status are compared with an unmoved run.  The exit status is 0 only if something moved
or was placed, no job was wrong, lost or hung, and nothing is left behind.  A job may be killed, if the loss of
one of its processes with a crashed host is reported.  Its files are then checked: none may be damaged.
"""

import argparse
import json
import os
import random
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from functools import partial

from migrated.placer.host import COMPILER_IDLE_S, IDLE_S
from omlab.cluster import Cluster
from omlab.kernel import reset_ignored_internal_signals
from tests.real.__main__ import install
from tests.soak.disturbances import Disturbances
from tests.soak.jobs import Jobs, Result
from tests.soak.workloads import WITH_CRASHES, WORKLOADS, Workload
from tests.support.fault_lab import FaultLab
from tests.support.placed_lab import processes_named
from tests.support.recovery_lab import losses

_GOOD = ("right", "killed")
_QUOTA_PERCENT = 60
"""Each node's share of one core, so that two jobs are a reason to balance."""
_IMPATIENT = "[migration]\nlease_s = 3\nrecover_after_s = 1\n"
_SILENT_S = 6.0
"""Long enough for a recovery with those settings."""
_began = time.monotonic()


def say(text: str) -> None:
    print(f"{time.monotonic() - _began:7.1f}  {text}", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30.0, help="for how long jobs are started (default: 30)")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=2, help="jobs at a time (default: 2)")
    parser.add_argument("--only", action="append", choices=[one.name for one in WORKLOADS], help="repeatable")
    parser.add_argument("--place-all", action="store_true", help='set place_at_exec = "all"')
    parser.add_argument("--losses", type=int, default=0, help="crash hosts often, and end after so many losses")
    parser.add_argument("--logs", action="store_true", help="print the daemons' logs at the end")
    options = parser.parse_args()
    reset_ignored_internal_signals()
    only = options.only or (WITH_CRASHES if options.losses else ())
    workloads = [one for one in WORKLOADS if not only or one.name in only]
    install(sorted({package for one in workloads for package in one.packages}))
    name = f"soak{os.getpid()}"
    with Cluster(3, name=name, start_daemon=False, quota_percent=_QUOTA_PERCENT, real_time=True) as cluster:
        for node in cluster.nodes.values():
            with node.path_of("/etc/openmosix/openmosix.toml").open("a") as settings:
                settings.write('[balancing]\nplace_at_exec = "all"\n' if options.place_all else "")
                settings.write(_IMPATIENT if options.losses else "")
        is_clean = False
        try:
            is_clean = soak(FaultLab(cluster), workloads, options)
        finally:
            if options.logs:
                print(cluster.logs())
            elif not is_clean:
                with tempfile.NamedTemporaryFile("w", prefix="soak-", suffix=".log", delete=False) as file:
                    file.write(cluster.logs())
                print(f"the daemons' logs are in {file.name}")
    return 0 if is_clean else 1


def soak(lab: FaultLab, workloads: list[Workload], options: argparse.Namespace) -> bool:
    jobs = Jobs(lab.home)
    unmoved = {one: _unmoved(jobs, one) for one in workloads}
    for node in lab.cluster.nodes.values():
        node.run(["mosctl", "nostay"])
    disturbances = Disturbances(lab, jobs, options.seed, say)
    results: list[tuple[str, str]] = []
    is_ending = threading.Event()

    def keep_running(lane: int) -> None:
        rng = random.Random(f"jobs {options.seed} {lane}")
        while not is_ending.is_set():
            workload = rng.choice(workloads)
            result = jobs.run(workload)
            results.append((workload.name, verdict := result.verdict(unmoved[workload])))
            say(f"{workload.name}: {verdict}" + ("" if verdict in _GOOD else _details(result)))

    with ThreadPoolExecutor(options.jobs + 2) as threads:
        faults = partial(disturbances.make_crashes, _SILENT_S) if options.losses else disturbances.make_faults
        loops = [threads.submit(disturbances.move_at_random, only_away=bool(options.losses)), threads.submit(faults)]
        lanes = [threads.submit(keep_running, lane) for lane in range(options.jobs)]
        try:
            end = time.monotonic() + 60 * options.minutes
            while not wait([*loops, *lanes], 2.0, FIRST_EXCEPTION).done and time.monotonic() < end:
                if options.losses and sum(losses(lab.home)) >= options.losses:
                    break
            is_ending.set()
            wait(lanes)
        finally:
            is_ending.set()
            disturbances.over.set()
    errors = [error for one in (*loops, *lanes) if (error := one.exception()) is not None]
    for error in errors:
        say("the run has failed: " + "".join(traceback.format_exception(error)))
    verdicts = Counter(verdict for _, verdict in results)
    left = _left_behind(lab)
    moves = lab.home.log().count("move.done ")
    placed = json.loads(lab.home.run(["mosctl", "report", "--json"]).stdout)["data"]["total"]["placed"]
    happened = f"{moves} moves, {placed} placed starts, {disturbances.faults.total()} faults"
    print(f"seed {options.seed}, {options.minutes:g} minutes: {happened}")
    print(f"faults: {_counts(disturbances.faults)}\nmigrate commands: {_counts(disturbances.commands)}")
    recovered, killed = losses(lab.home)
    print(f"{recovered + killed} losses: {recovered} recovered, {killed} killed")
    bad = ", ".join(f"{verdicts[verdict]} {verdict}" for verdict in ("killed", "damaged", "wrong", "lost", "hung"))
    print(f"{verdicts.total()} jobs: {bad}; {left or 'nothing left behind'}")
    if failed := Counter(f"{name} {verdict}" for name, verdict in results if verdict not in _GOOD):
        print(f"not right: {_counts(failed)}")
    return bool(moves or placed) and not (failed or left or errors or disturbances.commands["hung"])


def _unmoved(jobs: Jobs, workload: Workload) -> Result:
    result = jobs.run(workload)
    if result.status != 0:
        sys.exit(f"{workload.name} fails although it is not moved{_details(result)}")
    say(f"{workload.name}: ran unmoved")
    return result


def _left_behind(lab: FaultLab) -> str:
    try:
        lab.wait_for_map()
        limit_s = COMPILER_IDLE_S + IDLE_S
        lab.home.wait_for(lambda: not processes_named(lab.home, "om-placer"), "the end of idle placers", limit_s)
        lab.wait_clean()
    except (AssertionError, TimeoutError) as error:
        return str(error)
    return ""


def _details(result: Result) -> str:
    said = result.output[-500:] + result.errors[-4000:]
    return f", status {result.status} {result.damage}\n{said.decode(errors='replace')}"


def _counts(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {what}" for what, count in counts.most_common()) or "none"


if __name__ == "__main__":
    sys.exit(main())
