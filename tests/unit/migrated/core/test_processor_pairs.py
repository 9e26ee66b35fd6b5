"""Which of fourteen common processors exchange processes, by their recorded CPUID values."""

import itertools
import tomllib

import pytest

from migrated.core.compatibility import PROTOCOL, Profile, crossing_waiver, obstacle
from migrated.core.processor import Processor, identify, native_argument
from migrated.core.processor_history import FaultSite, ProcessorHistory
from tests.support.paths import TESTS

ENABLED_BY_LINUX = 0b1110_0000_0010_1111_1111
WITH_AVX512 = {"tiger_lake", "rocket_lake", "zen4", "zen5"}
SITE = FaultSite(40, 0x1000)


def processor_of(dump: dict[str, str]) -> Processor:
    leaves = {
        tuple(int(part, 16) for part in key.split(".")): [int(word, 16) for word in value.split("-")]
        for key, value in dump.items()
        if key != "dump"
    }
    has_keys = leaves[7, 0][2] >> 3 & 1
    leaves[7, 0][2] |= has_keys << 4  # Linux enables protection keys where they exist
    components = leaves[0xD, 0][0] & ENABLED_BY_LINUX & ~((1 - has_keys) << 9)
    return identify(lambda *key: tuple(leaves.get(key, (0, 0, 0, 0))), lambda: components)


DUMPS = tomllib.loads((TESTS / "samples" / "processors.toml").read_text())
PROCESSORS = {name: processor_of(dump) for name, dump in DUMPS.items()}


def allowed_pairs(*, host_catches: bool = True, is_portable: bool = False) -> set[tuple[str, str]]:
    def is_allowed(home: Profile, host: Profile) -> bool:
        return not obstacle(1, home, 2, host, crossing_waiver(home, host) if is_portable else ())

    def profile(name: str, catches: bool) -> Profile:
        return Profile(PROTOCOL, (4, 2), PROCESSORS[name], catches_sigill=catches)

    pairs = itertools.permutations(PROCESSORS, 2)
    return {(home, host) for home, host in pairs if is_allowed(profile(home, True), profile(host, host_catches))}


def test_102_of_182_pairs_exchange_any_process():
    pairs = allowed_pairs()
    assert pairs == {pair for pair in itertools.permutations(PROCESSORS, 2) if len(WITH_AVX512 & {*pair}) != 1}
    assert len(pairs) == 102
    assert {("raptor_lake", "zen3"), ("zen4", "tiger_lake")} <= pairs


def test_all_pairs_exchange_portable_jobs_and_placed_programs():
    assert len(allowed_pairs(is_portable=True)) == 182


def test_a_node_that_does_not_catch_sigill_needs_equal_processors():
    pairs = allowed_pairs(host_catches=False, is_portable=True)
    assert pairs
    assert all(PROCESSORS[home] == PROCESSORS[host] for home, host in pairs)


def test_a_processor_below_level_3_needs_an_equal_one():
    haswell = PROCESSORS["haswell"]
    ivy_bridge = Processor.with_features({*haswell.features} - {"avx2", "abm"}, haswell.xsave)
    home, host = (Profile(PROTOCOL, (4, 2), one, catches_sigill=True) for one in (haswell, ivy_bridge))
    assert "the processor of node 2 lacks avx2, abm" in obstacle(1, home, 2, host, crossing_waiver(home, host))


def test_an_instruction_is_tried_on_each_kind_of_processor_once():
    zen2, skylake, alder_lake = (PROCESSORS[name] for name in ("zen2", "skylake", "alder_lake"))
    history = ProcessorHistory([zen2, alder_lake, skylake])
    history.note_fault(SITE, skylake)
    assert "sha_ni" in history.needs(SITE)
    assert {*history.needs(SITE)} <= {*zen2.features}
    history.note_fault(SITE, zen2)
    assert "gfni" in history.needs(SITE)
    history.note_fault(SITE, alder_lake)
    assert history.needs(SITE) == []
    assert history.needs(FaultSite(41, SITE.address))


def test_only_a_tree_that_has_seen_more_features_is_traced_at_home():
    zen2, zen3 = PROCESSORS["zen2"], PROCESSORS["zen3"]
    history = ProcessorHistory([zen3, zen2])
    assert (history.exceeds(zen3), history.exceeds(zen2), history.differs_from(zen3)) == (False, True, True)


@pytest.mark.parametrize(
    ("arguments", "found"),
    [("gcc -O2 a.c", ""), ("gcc @a -march=native", "-march=native"), ("cc @a", "@a"), ("x -march=znver3", "")],
)
def test_arguments_that_detect_the_processor_are_found(arguments, found):
    assert native_argument(arguments.encode().split()) == found
