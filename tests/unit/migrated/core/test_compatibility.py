"""Which nodes may exchange processes, and the message when they may not."""

from pathlib import Path

import msgspec
import pytest

from migrated.core.compatibility import (
    PREVIOUS_PROTOCOL,
    PROBLEM_CHARACTERS,
    PROTOCOL,
    Profile,
    clock_obstacle,
    decode_profile,
    encode_profile,
    obstacle,
)
from migrated.core.processor import FEATURES, Processor
from migrated.daemon.admission import admit
from migrated.linux.cpuid import this_processor
from omdiscd.wire.messages import PROFILE_LIMIT_BYTES
from omprotocol.errors import MosixError

AVX = ((2, 576, 256),)
WESTMERE = Processor.with_features({"sse4_2"})
IVY_BRIDGE = Processor.with_features({"sse4_2", "xsave", "avx"}, AVX)
HASWELL = Processor.with_features({"sse4_2", "xsave", "avx", "avx2", "bmi2"}, AVX)


def node(processor=HASWELL, criu=(4, 2, 1), **more):
    return Profile(PROTOCOL, criu, processor, **more)


def offer(**changes):
    conditions = {"protocol": PROTOCOL, "profile": msgspec.to_builtins(node()), "waived": [], "users": [[0, "root"]]}
    return {"pid": 40, **conditions, **changes}


def test_equal_nodes_are_compatible_also_with_another_patch_level_of_criu():
    assert obstacle(1, node(), 2, node(criu=(4, 2))) == ""


@pytest.mark.parametrize(
    ("home", "host", "words"),
    [
        (node(), node(IVY_BRIDGE), "the processor of node 2 lacks avx2, bmi2;"),
        (node(IVY_BRIDGE), node(), "the processor of node 1 lacks avx2, bmi2, which a program could begin to use"),
        (node(WESTMERE), node(IVY_BRIDGE), "the processor of node 1 lacks xsave, avx,"),
        (node(), node(Processor(HASWELL.bitmap)), "the processor of node 2 lacks avx;"),
        (node(), node(Processor(HASWELL.bitmap, ((2, 640, 256),))), "differ in the XSAVE layout of avx"),
        (node(Processor(HASWELL.bitmap, (*AVX, (40, 832, 8)))), node(), "lacks XSAVE component 40;"),
        (node(), node(criu=(4, 1, 1)), "node 1 has CRIU 4.2.1 and node 2 has CRIU 4.1.1"),
        (node(criu=(4, 1, 1)), node(), "node 1 has CRIU 4.1.1 and node 2 has CRIU 4.2.1"),
        (node(), node(problem="no CRIU"), "node 2 cannot migrate processes: no CRIU"),
        (node(), decode_profile(b""), "upgrade openMosix on node 2"),
        (node(), decode_profile(msgspec.msgpack.encode({"protocol": 99, "criu": "x"})), "upgrade openMosix on node 1"),
        (node(), decode_profile(b"\xc1"), "node 2 protocol 0"),
    ],
)
def test_the_obstacle_is_named(home, host, words):
    assert words in obstacle(1, home, 2, host)


def test_only_the_waived_features_may_differ():
    assert "lacks bmi2;" in obstacle(1, node(), 2, node(IVY_BRIDGE), ["avx2"])
    assert obstacle(1, node(), 2, node(IVY_BRIDGE), ["avx2", "bmi2"]) == ""
    assert obstacle(1, node(IVY_BRIDGE), 2, node(), ["avx2", "bmi2"]) == ""


def test_the_largest_profile_fits_an_announcement_and_is_read_back():
    everything = Processor.with_features([one.name for one in FEATURES], tuple((n, 9000, 8192) for n in range(2, 32)))
    profile = node(everything, problem="\N{EURO SIGN}" * PROBLEM_CHARACTERS)
    assert len(encode_profile(profile)) <= PROFILE_LIMIT_BYTES
    assert decode_profile(encode_profile(profile)) == profile


def test_cpuid_agrees_with_the_kernel():
    flags = next(line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("flags")).split()
    common = {"ssse3", "sse4_2", "aes", "xsave", "avx", "fma", "avx2", "bmi2", "avx512f", "sha_ni", "abm", "xsavec"}
    processor = this_processor()
    assert common & set(processor.features) == common & set(flags)
    assert (AVX[0] in processor.xsave) == ("avx" in flags)


async def test_an_offer_of_the_previous_release_is_taken_only_from_this_node():
    await admit({"pid": 40, "protocol": PREVIOUS_PROTOCOL}, 2, 2, node())
    with pytest.raises(MosixError, match=r"Process 40 cannot move to node 2 .* upgrade openMosix on node 1\."):
        await admit({"pid": 40, "protocol": PREVIOUS_PROTOCOL}, 1, 2, node())


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"protocol": 99, "profile": "of another form"}, "upgrade openMosix on node 2"),
        ({"protocol": "2"}, "names no valid protocol"),
        ({"profile": msgspec.to_builtins(node(IVY_BRIDGE))}, "node 1 lacks avx2, bmi2"),
        ({"profile": {"protocol": PROTOCOL, "processor": {"bitmap": "xyz"}}}, "not valid"),
        ({"users": [[0, "root"], [1000, "alice"]]}, "it has several uids"),
    ],
)
async def test_the_host_judges_the_offer_itself(changes, words):
    with pytest.raises(MosixError, match=words):
        await admit(offer(**changes), 1, 2, node())


def test_a_host_needs_the_same_time_of_day_and_a_delay_is_no_difference() -> None:
    assert clock_obstacle(2, 100.0, 125.0, 130.0) == clock_obstacle(2, 100.0, 99.5, 100.1) == ""
    assert "node 2 is 3 s ahead of" in clock_obstacle(2, 100.0, 103.1, 100.1)
    assert "node 2 is 60 s behind" in clock_obstacle(2, 100.0, 40.0, 100.1)
