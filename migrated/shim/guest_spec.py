"""What home tells of the process so that its jail can look as home did, and what the guest's node makes of it.

Home sends facts (numbers, names); directories, what any guest may take and what is mounted are this node's policy.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

import msgspec

from migrated.cluster_files.identical import fingerprints, identical
from migrated.cluster_files.mounted import mounted_here
from migrated.core.compatibility import FIRST_PROTOCOL
from migrated.core.hints import Hints
from migrated.core.lease import GRACE_S, LEASE_S
from migrated.jail.job_limits import limits_of
from migrated.jail.parents_names import read_names
from migrated.jail.spec import JailSpec
from migrated.jail.terminal import INDEX_LIMIT
from migrated.network.ipv6 import has_ipv6
from migrated.shim.terminal import pseudo_terminal_index
from migrated.survey.facts import personality_of
from migrated.survey.survey import Survey
from omprotocol.certificates import Identity

_FROM_HOME = (
    "pid",
    "ppid",
    "pgid",
    "sid",
    "uid",
    "gid",
    "groups",
    "hostname",
    "parents_names",
    "ctty",
    "foreground",
    "foreground_pgid",
    "personality",
    "tty_index",
    "lacks_state",
    "children_from",
    "children_until",
    "limits",
    "has_ipv6",
)


class GuestSpec(msgspec.Struct):
    """What the daemon of the guest's node tells a new guest shim."""

    migration_id: str
    token: str
    home: int
    node: int
    address: str
    root: str
    pages_from: int
    ports: tuple[int, int]
    uid: int
    pid: int
    command: str
    run_dir: str
    state_dir: str
    identity: Identity
    home_address: str = ""
    home_port: int = 0
    """Where the daemon of its home is asked."""
    protocol: int = FIRST_PROTOCOL
    hints: Hints = Hints()
    silence_s: float = LEASE_S + GRACE_S
    """How long home may owe the guest an answer about its files without a sign of life: lease and grace time."""
    streamed: bool = False
    """Whether its memory comes by `memory_stream`, not as images."""


def jail_facts(found: Survey, run_dir: str, *, ctty: bool, foreground: bool, unused: range) -> dict[str, Any]:
    """The part of a JailSpec that only home knows."""
    facts = found.facts
    host = os.uname()
    terminal = next((entry.target for _, entry in found.relayed if entry.kind == "tty"), "")
    index = pseudo_terminal_index(terminal)
    groups = {one.facts.pgid for one in found.everyone}
    return {
        "pid": facts.pid,
        "ppid": facts.ppid,
        "pgid": facts.pgid,
        "sid": facts.sid,
        "uid": facts.uid,
        "gid": facts.gid,
        "groups": list(facts.groups),
        "hostname": host.nodename,
        "parents_names": read_names(facts.ppid, facts.uid),
        "ctty": ctty,
        "foreground": foreground and ctty,
        "personality": personality_of(facts.pid),
        "foreground_pgid": facts.foreground_pgid if facts.foreground_pgid in groups else 0,
        "tty_index": index if index is not None and index <= INDEX_LIMIT else None,
        "identical": fingerprints(Path(run_dir)),
        "clocks_ns": _clocks_ns(),
        "children_from": unused.start,
        "children_until": unused.stop,
        "limits": msgspec.to_builtins(limits_of(facts.pid)),
        "has_ipv6": has_ipv6(),
    }


def _clocks_ns() -> tuple[int, int]:
    return time.clock_gettime_ns(time.CLOCK_MONOTONIC), time.clock_gettime_ns(time.CLOCK_BOOTTIME)


def jail_spec(spec: GuestSpec, facts: dict[str, Any], work_dir: str, images_dir: str) -> JailSpec:
    """The jail this node builds for `facts`.  Raises msgspec.ValidationError, ValueError on absurd facts."""
    theirs = msgspec.convert(facts.get("identical", {}), dict[str, str])
    clocks_ns = msgspec.convert(facts.get("clocks_ns"), tuple[int, int])
    own: dict[str, Any] = {
        "clocks_ahead_ns": tuple(home - here for home, here in zip(clocks_ns, _clocks_ns(), strict=True)),
        "mid": spec.migration_id,
        "work_dir": work_dir,
        "images_dir": images_dir,
        "root": spec.root,
    }
    if spec.root == "mfs":
        run_dir = Path(spec.run_dir)
        own |= {"mfs": mounted_here(run_dir), "dfsa": identical(theirs, fingerprints(run_dir))}
    built = msgspec.convert({name: facts[name] for name in _FROM_HOME if name in facts} | own, JailSpec)
    built.check()
    if built.pid != spec.pid or built.uid != spec.uid:
        raise ValueError("the process is not the one that was offered")
    return built
