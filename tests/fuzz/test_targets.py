"""The fuzz targets without atheris: their seeds, the inputs that once broke them, and seeded mutations."""

import importlib
from pathlib import Path
from random import Random
from types import ModuleType

import pytest

from tests.fuzz.inputs import SEPARATOR, TARGETS, found_inputs

MUTANTS = 400
EDGES = [b"\0", b"\x7f", b"\x80", b"\xc1", b"\xff", bytes(4), b"\xff" * 4, b"\xff" * 8, b"-", b'"', b"[", SEPARATOR]


def load(name: str) -> ModuleType:
    return importlib.import_module(f"tests.fuzz.targets.{name}")


def mutant(seeds: list[bytes], random: Random) -> bytes:
    data = bytearray(random.choice(seeds))
    for _ in range(random.randint(1, 3)):
        at, other = random.randint(0, len(data)), random.choice(seeds)
        piece = random.choice([random.randbytes(1), random.choice(EDGES), other[random.randrange(len(other)) :], b""])
        data[at : at + random.choice([len(piece), len(piece), 0, 1, len(data)])] = piece
    return bytes(data)


@pytest.mark.parametrize("name", TARGETS)
def test_the_seeds_are_accepted(name: str) -> None:
    target = load(name)
    assert [seed for seed in target.SEEDS if not target.run(seed)] == []


@pytest.mark.parametrize("name", TARGETS)
def test_a_mutated_seed_is_accepted_or_refused_as_the_parser_promises(name: str) -> None:
    target, random = load(name), Random(name)
    outcomes = set()
    for _ in range(MUTANTS):
        data = mutant(target.SEEDS, random)
        try:
            outcomes.add(target.run(data))
        except Exception as error:
            error.add_note(f"the input: {data!r}")
            raise
    assert outcomes == {True, False}


@pytest.mark.parametrize(
    "path",
    [path for name in TARGETS for path in found_inputs(name)],
    ids=lambda path: f"{path.parent.name}/{path.name}",
)
def test_an_input_that_broke_a_parser_does_so_no_more(path: Path) -> None:
    assert load(path.parent.name).run(path.read_bytes()) is path.name.startswith("accepted-")
