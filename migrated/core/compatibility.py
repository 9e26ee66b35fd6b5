"""The profile that a node announces, and whether a process may move between two nodes with given profiles.  Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import msgspec

from migrated.core.processor import AVX512, Processor, lacking, misplaced

PROTOCOL: Final = 2
"""The version of everything that two nodes exchange for a move: offer, shim messages, page stream and MFS.

Raise it with every change that a node of the previous release would misread or ignore in a way that harms a job.
"""
REVISION: Final = 10
"""Counts the additions to PROTOCOL that a shim may use only if its peer knows them.

It rises at most once between two releases.  3726d46 has revision 0, c3951ee9 has 2, c0c5855f 6, e5507c1e 7,
0404d459 8, and 5737fdea 9.
"""
POINTS_REVISION: Final = 2
"""The first revision with recovery points."""
ORPHANS_REVISION: Final = 6
"""The first revision that brings orphans home, and relays a tree's connection to its own listener for that."""
MEMORY_REVISION: Final = 6
"""The first revision that recalls a guest whose host is short of memory."""
COMPILERS_REVISION: Final = 6
"""The first revision that brings a placed job home with a record lock, or with an unused TCP socket."""
PATHS_REVISION: Final = 6
"""The first revision that answers for a path below /dev, /proc or /sys without a recall."""
QUEUES_REVISION: Final = 6
"""The first revision that restores descriptors in flight, unaccepted data and System V objects in place.

It takes a Captured of any size, in parts and with attachments.
"""
LISTENERS_REVISION: Final = 6
"""The first revision that restores in place a listener with clients from outside, and one that does not listen yet."""
TERMINALS_REVISION: Final = 7
"""The first revision that carries the unread bytes of a tree's own pseudo terminals from one host to the next."""
WATCHES_REVISION: Final = 7
"""The first revision that knows Cause.SHARED_WATCH, and restores an epoll entry for a closed terminal."""
DORMANT_REVISION: Final = 8
"""The first revision that recalls a guest before it uses a dormant descriptor."""
DEPUTY_ACTS_REVISION: Final = 8
"""The first revision that knows Cause.RECORD_LOCK and Cause.NEW_NAME."""
DORMANT_MEMORY_REVISION: Final = 9
"""The first revision that recalls a guest before it uses dormant memory."""
SYNC_REVISION: Final = 10
"""The first revision that answers a SyncRequest."""
COMPRESSION_REVISION: Final = 10
"""The first revision that takes compressed records in a page stream."""
LOOKUPS_REVISION: Final = 10
"""The first revision that connects a placed job to a name service."""
FIRST_PROTOCOL: Final = 1
"""The protocol of release 0.1.0, which announces no version.

Home shims of that release outlive an upgrade and bring their processes home through a guest shim of this release. So
messages may gain fields with defaults, but must not change otherwise.
"""
PROBLEM_CHARACTERS: Final = 160
"""Length limit for `Profile.problem`: a profile must fit into a datagram."""


class Profile(msgspec.Struct, frozen=True):
    """What decides whether two nodes can exchange processes.  If `protocol` is not ours, the rest is unknown.

    `criu`: CRIU's version, () if there is none.  `problem`: why no process can move to or from this node, or empty.
    `catches_sigill`: it moves a process that meets a missing instruction, and so takes part with unequal processors.
    `accepts_other_accounts`: it hosts any process whose uid belongs to another account here.
    """

    protocol: int = FIRST_PROTOCOL
    criu: tuple[int, ...] = ()
    processor: Processor = Processor("0")
    problem: str = ""
    catches_sigill: bool = False
    accepts_other_accounts: bool = False


class _Versioned(msgspec.Struct):
    protocol: int


def encode_profile(profile: Profile) -> bytes:
    """Encode a profile for a node's announcement."""
    return msgspec.msgpack.encode(profile)


def decode_profile(announced: bytes) -> Profile:
    """Decode an announced profile.  An empty one yields FIRST_PROTOCOL, an unreadable one protocol 0."""
    if not announced:
        return Profile()
    try:
        protocol = msgspec.msgpack.decode(announced, type=_Versioned).protocol
        return msgspec.msgpack.decode(announced, type=Profile) if protocol == PROTOCOL else Profile(protocol)
    except (msgspec.MsgspecError, ValueError, RecursionError):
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
