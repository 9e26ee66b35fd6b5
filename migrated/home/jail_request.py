"""What home tells a host about a process, so that its jail looks like home."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import msgspec

from migrated.jail.devpts import INDEX_LIMIT
from migrated.jail.parent_cmdline import read_names
from migrated.linux.clock import uptimes_ns
from migrated.linux.ipv6 import has_ipv6
from migrated.mfs.dfsa.identical import fingerprints
from migrated.probe.job_limits import limits_of
from migrated.probe.status import personality_of
from migrated.probe.tree import Survey
from migrated.relay.termios import pseudo_terminal_index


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
        "clocks_ns": uptimes_ns(),
        "children_from": unused.start,
        "children_until": unused.stop,
        "limits": msgspec.to_builtins(limits_of(facts.pid)),
        "has_ipv6": has_ipv6(),
    }
