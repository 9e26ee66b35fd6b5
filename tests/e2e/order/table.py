"""The games of the table, and how one is played."""

import contextlib
import itertools
import json
import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from omlab.cluster import Cluster
from omlab.node import Node
from tests.e2e.conftest import PYTHON, ask, start
from tests.e2e.order.delays import DELAYS
from tests.e2e.order.program.channels import CHANNELS
from tests.support import clusters
from tests.support.placed_lab import is_placed

PROGRAM = Path(__file__).with_name("program")
DIRECTORIES = {"ext4": "/tmp", "tmpfs": "/var/tmp"}
_STARTS = 3


class Place(NamedTuple):
    """Where a player runs, and how it gets there."""

    node: int
    is_placed: bool = False


_HOME, _MOVED, _PLACED = Place(0), Place(2), Place(2, is_placed=True)
PAIRS = {
    "home and moved": (_HOME, _MOVED),
    "home and placed": (_HOME, _PLACED),
    "moved to one host": (_MOVED, _MOVED),
    "placed on one host": (_PLACED, _PLACED),
    "moved and placed on one host": (_MOVED, _PLACED),
    "moved to two hosts": (_MOVED, Place(3)),
    "placed on two hosts": (_PLACED, Place(3, is_placed=True)),
}
_NEVER_PLACED = ("Value", "TCP socket")
"""The first does not survive an exec, and a process with the second starts at home."""


class Game(NamedTuple):
    """Each of `delays` is a round.  A round with two delays at once is written "a + b"."""

    channel: str
    pair: str
    file_system: str
    delays: tuple[str, ...] = tuple(DELAYS)

    def __str__(self) -> str:
        delays = () if self.delays == tuple(DELAYS) else dict.fromkeys(self.delays)
        return ", ".join([self.channel, self.pair, self.file_system, *delays])


class Outcome(NamedTuple):
    """`wrong`: for each wrong look its name, the delay, and what was seen.  `recalls`: why players came home."""

    wrong: list[tuple[str, str, str]]
    recalls: list[str]


def all_games() -> list[Game]:
    return [
        Game(channel, pair, file_system)
        for channel, pair, file_system in itertools.product(CHANNELS, PAIRS, DIRECTORIES)
        if not (channel in _NEVER_PLACED and any(place.is_placed for place in PAIRS[pair]))
    ]


def drawn_games(seed: int, delays: int) -> list[Game]:
    """One game for each channel, with some of the delays."""
    rng = random.Random(seed)
    return [
        rng.choice(list(games))._replace(delays=tuple(rng.sample(list(DELAYS), delays)))
        for _, games in itertools.groupby(all_games(), lambda game: game.channel)
    ]


class _NotPlaced(Exception):
    """A start that takes too long runs at home and is then moved.  That is correct, but not the game's pair."""


def play(cluster: Cluster, game: Game) -> Outcome:
    """Play one round for each delay, after one without any, in which the helpers start their threads."""
    wrong: list[tuple[str, str, str]] = []
    for _ in range(_STARTS - 1):
        with contextlib.suppress(_NotPlaced):
            return _play(cluster, game, wrong)
    return _play(cluster, game, wrong)


def _play(cluster: Cluster, game: Game, wrong: list[tuple[str, str, str]]) -> Outcome:
    home, places = cluster.nodes[1], PAIRS[game.pair]
    hosts = [cluster.nodes[node] for node in {place.node for place in places} - {0}]
    nodes = [str(place.node * place.is_placed) for place in places]
    with _refereed(home, game.file_system, game.channel, nodes) as order:
        pids: list[int] = []
        for seed, name in enumerate([None, *game.delays]):
            if pids != (pids := order("start")):
                _move(home, pids, places)
            with contextlib.ExitStack() as delays:
                for one in name.split(" + ") if name else ():
                    delays.enter_context(DELAYS[one](home, hosts))
                found = order(f"play {seed}")
            wrong += [(look, name or "no delay", seen) for look, seen in found]
        players = [] if game.channel == "exit" else zip(pids, places, strict=True)
        return Outcome(wrong, [_explain(home, pid) for pid, place in players if not _is_at(home, pid, place)])


def play_on_tour(cluster: Cluster, channel: str, laps: int) -> list[list[str]]:
    """Pass the turn without pause, while each player goes to both hosts and back home.  Returns the wrong looks."""
    home, wrong = cluster.nodes[1], []

    def tour(pid: int) -> None:
        for node in [2, 3, "home"] * laps:
            clusters.ask(home, "migrate", pid=pid, to=node)

    with _refereed(home, "ext4", channel, ["0", "0"]) as order, ThreadPoolExecutor() as pool:
        pids = order("start")
        wrong += order("play 0")
        tours = [pool.submit(tour, pid) for pid in pids]
        while not all(one.done() for one in tours):
            wrong += order("play_offsets")
        for one in tours:
            one.result()
    return wrong


@contextlib.contextmanager
def _refereed(home: Node, file_system: str, channel: str, nodes: list[str]) -> Iterator[Callable[[str], list]]:
    """Yields a function that gives the referee an order, and returns its answer."""
    command = ["env", "-C", DIRECTORIES[file_system], PYTHON, "-S", "/tmp/order/referee.py", channel, *nodes]
    with start(home, *command, user="om") as referee:

        def order(words: str) -> list:
            answer = ask(referee, words)
            assert answer, home.path_of("/tmp/stderr-om").read_text()
            return json.loads(answer)

        yield order


def _move(home: Node, pids: list[int], places: tuple[Place, Place]) -> None:
    for pid, place in zip(pids, places, strict=True):
        if place.is_placed and not is_placed(home, pid):
            raise _NotPlaced(_explain(home, pid))
        if place.node and not place.is_placed:
            clusters.ask(home, "migrate", pid=pid, to=place.node)


def _is_at(home: Node, pid: int, place: Place) -> bool:
    where = home.path_of(f"/run/openmosix/hpc/pid/{pid}/where")
    return is_placed(home, pid) or int(where.read_text()) == place.node


def _explain(home: Node, pid: int) -> str:
    return home.run(["mosctl", "explain", str(pid)]).stdout
