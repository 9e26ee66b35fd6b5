"""Processes and nodes as a user names them."""

from __future__ import annotations

from migrated.probe.relatives import STAND_IN, in_vfork
from migrated.probe.status import ProcessFacts, read_facts
from omprotocol.errors import EXIT_NOT_FOUND, MosixError


def find_process(pid: object) -> ProcessFacts:
    """The process a user names.  Raises MosixError when there is none."""
    if not isinstance(pid, int) or isinstance(pid, bool) or not 0 < pid < 1 << 22:
        raise MosixError("no-such-process", f"No such process ({pid}).", 255)
    return read_facts(pid)


def find_family(pid: object) -> ProcessFacts:
    """As `find_process`, but who names the stand-in for children born away means the process that has got them."""
    facts = find_process(pid)
    # One that has outlived its deputy, in whose memory it stands, has a stranger for its parent.
    return read_facts(facts.ppid) if facts.comm == STAND_IN and in_vfork(facts.ppid, facts.pid) else facts


def find_node(text: object) -> int:
    """The node a user names, 1-65535.  Raises MosixError."""
    if not isinstance(text, int) or isinstance(text, bool) or not 0 < text < 65536:
        raise MosixError(
            "bad-node", f"Improper node number {text}: nodes have numbers from 1 to 65535.", EXIT_NOT_FOUND
        )
    return text
