"""The choices that make up a job.  Pure."""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import NamedTuple

from tests.soak.combinations.jobs.program.memory import MEMORIES
from tests.soak.combinations.jobs.program.starters import CALLERS, ENDINGS, STARTERS
from tests.soak.combinations.jobs.program.tasks import TASKS
from tests.soak.combinations.jobs.program.trees import TREES
from tests.support.wide_python import AS_IF_WIDE

CHECKPOINT = "job.ckpt"
LAUNCHERS = {
    "plain": (),
    "wide": AS_IF_WIDE,
    "wide-checkpoint": (*AS_IF_WIDE, "mosrun", "--checkpoint", CHECKPOINT),
}
BALANCED = "balanced"
"""The way of a job that the real balancer moves and places.  Such a job has a cluster to itself."""
CHOICES = {
    "starter": tuple(STARTERS),
    "task": tuple(TASKS),
    "tree": tuple(TREES),
    "ending": ENDINGS,
    "way": ("moved", "placed", BALANCED),
    "caller": tuple(CALLERS),
    "launcher": tuple(LAUNCHERS),
    "memory": MEMORIES,
}
"""For each field of a combination.  No word is in two of them, and the first of each is its default."""
_WEIGHTS = {
    "consumers": 3,
    "spawn-pool": 2,
    "own-file": 3,
    "lockf": 2,
    "fork-exec": 2,
    "turns-by-semaphore": 2,
    "alone": 3,
    "script": 2,
    "wide": 2,
    "unshared": 4,
}
"""Other words have 1.  Without these weights, few jobs would have a recovery point, and few locks would stay away."""


class Combination(NamedTuple):
    starter: str
    task: str
    tree: str
    ending: str
    way: str
    caller: str
    launcher: str
    memory: str

    @classmethod
    def of(cls, words: Iterable[str]) -> Combination:
        """Raises ValueError."""
        left = list(words)
        chosen = cls(**{key: next((one for one in left if one in some), some[0]) for key, some in CHOICES.items()})
        if unused := [word for word in left if word not in chosen]:
            raise ValueError(f"'{unused[0]}' is unknown, or the second of its kind")
        if chosen.obstacle:
            raise ValueError(chosen.obstacle)
        return chosen

    @property
    def prefix(self) -> tuple[str, ...]:
        """What is put before the job.  `mosrun --wide` has an effect only where the balancer runs."""
        words = LAUNCHERS[self.launcher]
        return ("mosrun", "--wide", *words[len(AS_IF_WIDE) :]) if words and self.way == BALANCED else words

    @property
    def obstacle(self) -> str:
        """Why there is no such job, or ""."""
        starter, is_pipeline = STARTERS[self.starter], bool(TREES[self.tree].stages)
        if self.ending not in starter.endings:
            return f"the workers of {self.starter} cannot end by {self.ending}"
        if not starter.starts_commands and is_pipeline:
            return f"the workers of {self.starter} are no commands, so they cannot begin a pipeline"
        if self.way == "placed" and not (starter.starts_commands or starter.spawns):
            return f"the workers of {self.starter} do not begin with an exec, so they cannot be placed"
        if starter.starts_commands and self.memory != MEMORIES[0]:
            return "commands share no memory"
        if TASKS[self.task].descriptors and not starter.passes_descriptors:
            return f"the workers of {self.starter} inherit no descriptor"
        if TASKS[self.task].needs_fork and starter.starts_commands:
            return "commands inherit no semaphore"
        if self.way == BALANCED and self.memory.endswith("counter"):
            return "workers that count in shared memory stay at home"
        if is_pipeline and self.ending == "signal":
            return "the shell of a pipeline does not pass a signal on"
        if starter.starts_commands and (self.ending, self.way) == ("count", "moved"):
            return "commands that end by their count are too short to be moved"
        return ""


def draw_combination(rng: random.Random, *, is_balanced: bool) -> Combination:
    def draw(words: tuple[str, ...]) -> str:
        return rng.choices(words, [_WEIGHTS.get(word, 1) for word in words])[0]

    choices = {**CHOICES, "way": tuple(way for way in CHOICES["way"] if (way == BALANCED) == is_balanced)}
    while (drawn := Combination(**{key: draw(words) for key, words in choices.items()})).obstacle:
        pass
    return drawn
