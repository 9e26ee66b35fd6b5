"""Validates the PIDs and node numbers that users pass in requests."""

from migrated.probe.relatives import PROXY_CHILD_NAME, in_vfork
from migrated.probe.status import ProcessStatus, read_facts
from omprotocol.errors import EXIT_NOT_FOUND, MosixError


def find_process(pid: object) -> ProcessStatus:
    """Return the facts of the process `pid`.  Raises MosixError if there is no such process."""
    if not isinstance(pid, int) or isinstance(pid, bool) or not 0 < pid < 1 << 22:
        raise MosixError("no-such-process", f"No such process ({pid}).", 255)
    return read_facts(pid)


def find_process_or_deputy(pid: object) -> ProcessStatus:
    """Like `find_process`, but resolve the PID of a proxy child to its deputy."""
    facts = find_process(pid)
    # A proxy child shares its deputy's memory.  If it has outlived the deputy, its parent is an unrelated process.
    return read_facts(facts.ppid) if facts.comm == PROXY_CHILD_NAME and in_vfork(facts.ppid, facts.pid) else facts


def find_node(text: object) -> int:
    """Return the argument if it is a valid node number (1-65535).  Raises MosixError otherwise."""
    if not isinstance(text, int) or isinstance(text, bool) or not 0 < text < 65536:
        raise MosixError(
            "bad-node", f"Improper node number {text}: nodes have numbers from 1 to 65535.", EXIT_NOT_FOUND
        )
    return text
