"""The profile that a node announces, and whether a process may move between two nodes with given profiles.  Pure."""

from collections.abc import Collection
from typing import Final

import msgspec

from migrated.core.processor import AVX512, Processor, lacking, misplaced

PROTOCOL: Final = 3
"""The version of everything that two nodes exchange for a move: offer, shim messages, page stream and MFS.

A job leaves only for a node with the same version.  Raise it in each release that changes any of these.
"""
PREVIOUS_PROTOCOL: Final = 2
"""The version of the previous release.  Its home shims outlive an upgrade.

If a restore in place is difficult, such a shim offers the process to its own node.  It overcomes the difficulty only
after a guest shim there has reported a failure, so that offer is accepted, and the guest shim fails at once.
"""
CLOCK_TOLERANCE_S: Final = 1.0
"""The most by which the time of day on a host may differ from home's."""
PROBLEM_CHARACTERS: Final = 160
"""Length limit for `Profile.problem`: a profile must fit into a datagram."""


class Profile(msgspec.Struct, frozen=True):
    """What decides whether two nodes can exchange processes.  If `protocol` is not ours, the rest is unknown.

    `criu`: CRIU's version, () if there is none.  `problem`: why no process can move to or from this node, or empty.
    `catches_sigill`: it moves a process that meets a missing instruction, and so takes part with unequal processors.
    """

    protocol: int = PROTOCOL
    criu: tuple[int, ...] = ()
    processor: Processor = Processor("0")
    problem: str = ""
    catches_sigill: bool = False


class _Versioned(msgspec.Struct):
    protocol: int


def encode_profile(profile: Profile) -> bytes:
    """Encode a profile for a node's announcement."""
    return msgspec.msgpack.encode(profile)


def decode_profile(announced: bytes) -> Profile:
    """Decode an announced profile.  An unreadable one yields protocol 0."""
    try:
        protocol = msgspec.msgpack.decode(announced, type=_Versioned).protocol
        return msgspec.msgpack.decode(announced, type=Profile) if protocol == PROTOCOL else Profile(protocol)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return Profile(0)


def obstacle(home_node: int, home: Profile, host_node: int, host: Profile, waived: Collection[str] = ()) -> str:
    """Why no process of `home_node` may run on `host_node`, with the remedy; empty if the nodes are compatible.

    `waived`: the processor features whose absence the administrator of the home node accepts.
    """
    if home.protocol != host.protocol:
        return protocol_obstacle(home_node, home.protocol, host_node, host.protocol)
    for node, profile in ((home_node, home), (host_node, host)):
        if profile.problem:
            return f"node {node} cannot migrate processes: {profile.problem}"
    # CRIU 4.1 restores shared memory from the images of 4.2 as zeros, and reports success.
    if home.criu[:2] != host.criu[:2]:
        return (
            f"node {home_node} has CRIU {dotted(home.criu)} and node {host_node} has CRIU {dotted(host.criu)}, "
            "whose images are not compatible; install the same version on both"
        )
    if not (home.catches_sigill and host.catches_sigill):
        return _processor_obstacle(home_node, home.processor, host_node, host.processor, waived)
    if not (home.processor.is_level_3 and host.processor.is_level_3):
        return _feature_obstacle(home_node, home.processor, host_node, host.processor, waived)
    if home.processor.has_avx512 != host.processor.has_avx512 and AVX512 not in waived:
        wide, narrow = (home_node, host_node) if home.processor.has_avx512 else (host_node, home_node)
        return (
            f"node {wide} has AVX-512 and node {narrow} has not, so only jobs of `mosrun --portable` move between them"
        )
    return ""


def crossing_waiver(home: Profile, host: Profile) -> tuple[str, ...]:
    """What to waive for a job that is portable or placed, and so may move between nodes with and without AVX-512."""
    return (AVX512,) if all(one.catches_sigill and one.processor.is_level_3 for one in (home, host)) else ()


def protocol_obstacle(home_node: int, home_protocol: int, host_node: int, host_protocol: int) -> str:
    """The message for two nodes whose protocol versions differ."""
    older = home_node if home_protocol < host_protocol else host_node
    return (
        f"node {home_node} speaks migration protocol {home_protocol} and node {host_node} protocol {host_protocol}; "
        f"upgrade openMosix on node {older}"
    )


def clock_obstacle(node: int, asked_s: float, its_s: float, answered_s: float) -> str:
    """Why no job may run on a node that has told the time of day `its_s`, between two readings of home's clock.

    A delay therefore never counts as a difference.
    """
    difference_s, direction = max((asked_s - its_s, "behind"), (its_s - answered_s, "ahead of"))
    if difference_s <= CLOCK_TOLERANCE_S:
        return ""
    return (
        f"the clock of node {node} is {difference_s:.0f} s {direction} this node's; "
        "synchronise both, as with `timedatectl set-ntp true`"
    )


def dotted(version: tuple[int, ...]) -> str:
    """Format a version as "4.2.1"."""
    return ".".join(map(str, version))


def _processor_obstacle(
    home_node: int, home: Processor, host_node: int, host: Processor, waived: Collection[str]
) -> str:
    """For a node that cannot convert registers."""
    why = _feature_obstacle(home_node, home, host_node, host, waived)
    if not why and (names := misplaced(home, host)):
        return f"the processors of nodes {home_node} and {host_node} differ in the XSAVE layout of {', '.join(names)}"
    return why


def _feature_obstacle(home_node: int, home: Processor, host_node: int, host: Processor, waived: Collection[str]) -> str:
    remedy = "see waive_cpu_features in openmosix.toml(5)"
    if missing := lacking(host, home, waived):
        return f"the processor of node {host_node} lacks {', '.join(missing)}; {remedy}"
    if missing := lacking(home, host, waived):
        return (
            f"the processor of node {home_node} lacks {', '.join(missing)}, "
            f"which a program could begin to use on node {host_node} and then not come home; {remedy}"
        )
    return ""
