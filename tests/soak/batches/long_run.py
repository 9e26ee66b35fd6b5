"""`python -m tests.soak --batches N`: rounds on several hosts at once, with the default time-outs."""

from __future__ import annotations

import itertools
import os
import random
import threading
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from omlab.node import Node
from tests.soak.batches.plans import draw_round
from tests.soak.batches.rounds import Round, Tally
from tests.support.clusters import configure, own_cluster, start_daemons, wait_for_map

SETTINGS = '[balancing]\npolicy = "none"\n'
"""Only the plan sends jobs away."""
_BATCHES_PER_ROUND = 8
_RECOVER_AFTER_S = 60.0
_STAGGER_S = 5.0
"""Between the first rounds of two hosts, since the start of a round takes most of its processor time."""


def soak_batches(faults: int, hosts: int, seed: int, say: Callable[[str], None]) -> bool:
    """Play rounds until so many cuts, crashes and kills have each hit a running batch.  True if all were right."""
    total, lock, is_ending = Tally.empty(), threading.Lock(), threading.Event()
    failed: list[str] = []

    def keep_playing(home: Node, host: Node) -> None:
        try:
            is_ending.wait(_STAGGER_S * (host.number - 2))
            for number in itertools.takewhile(lambda _: not is_ending.is_set(), itertools.count(1)):
                name = f"seed {seed}, node {host.number}, round {number}"
                played = Round(home, host, draw_round(random.Random(name), _BATCHES_PER_ROUND), _RECOVER_AFTER_S)
                wrong = played.play()
                with lock:
                    total.add(played.tally)
                    failed.extend([name] * bool(wrong))
                    say(
                        "\n  ".join([f"{name}: {'WRONG' if wrong else 'right'}; {total.faults.total()} faults", *wrong])
                    )
                    if total.faults.total() >= faults:
                        return
        finally:
            is_ending.set()

    with own_cluster(1 + hosts, f"batches{os.getpid()}", start_daemon=False, real_time=True) as cluster:
        home, *others = cluster.nodes.values()
        for node in cluster.nodes.values():
            configure(node, SETTINGS)
        start_daemons(home, *others)
        wait_for_map(cluster)
        with ThreadPoolExecutor(hosts) as threads:
            try:
                for lane in [threads.submit(keep_playing, home, host) for host in others]:
                    lane.result()
            finally:
                is_ending.set()
    print(f"seed {seed}\n{summary(total)}\nwrong rounds: {'; '.join(failed) or 'none'}")
    return not failed and total.fates.total() > 0


def summary(tally: Tally) -> str:
    batches = tally.batches
    return (
        f"injected: {_counts(tally.injected)}\n"
        f"faults, that is, those that hit a running batch: {_counts(tally.faults)}\n"
        f"the same, counted for each batch hit: {_counts(tally.hits)}\n"
        f"batches: {batches['run']} judged, {batches['hit']} of them hit, {batches['wrong']} wrong\n"
        f"jobs on a host that was cut off or crashed: {_counts(tally.ways)}\n"
        f"what became of them: {_counts(tally.fates)}"
    )


def _counts(counts: Counter[str]) -> str:
    return f"{counts.total()} ({', '.join(f'{count} {what}' for what, count in counts.most_common())})"
