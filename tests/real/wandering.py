"""Moves at random moments to random nodes, of single processes or whole trees.

The same seed makes the same choices, though not at the same instructions.
"""

import random
import time
from collections import Counter

from omlab.node import Node
from omlab.process import NodeProcess
from tests.real.journey import RUN_TIMEOUT_S, Failed, Travel, migrate, tree_at


def wandering(seed: int, every_s: float) -> Travel:
    """Move a random process of the program's tree every `every_s` seconds on average, until the program ends.

    A refusal is not a failure: the returned text says how often and why moves were refused.
    """

    def travel(nodes: dict[int, Node], process: NodeProcess, _used_s: float) -> str:
        rng = random.Random(seed)
        places: tuple[int | str, ...] = ("home", 2, 3)
        answers: Counter[str] = Counter()
        end = time.monotonic() + RUN_TIMEOUT_S
        while process.poll() is None:
            if time.monotonic() > end:
                raise Failed(f"does not end ({_told(answers)})")
            time.sleep(min(rng.expovariate(1 / every_s), 10 * every_s))
            tree = [member for member, _ in tree_at(nodes[1], process.pid)]
            if tree:
                who = rng.choice([process.pid, rng.choice(tree)])
                answers[migrate(nodes[1], who, rng.choice(places)) or "moved"] += 1
        return _told(answers)

    return travel


def _told(answers: Counter[str]) -> str:
    return "; ".join(f"{count} x {said}" for said, count in answers.most_common()) or "never moved"
