"""What the resource kinds ask of a jail, beyond home's description of the process.  Plain data."""

from dataclasses import dataclass, field

from migrated.core.page_runs import Run
from migrated.core.syscall_filter import watching_unhooked
from migrated.jail.standing.terminal import JobTerminal


@dataclass
class JailNeeds:
    """The needs of one guest.  They are decided on the host, before its jail is built."""

    intercepts_stats: bool = False
    intercepts_polls: bool = False
    watched_fds: list[int] = field(default_factory=list)
    """Every call that may use one of these descriptors is intercepted."""
    watched_memory: list[Run] = field(default_factory=list)
    """The same for these ranges of addresses."""
    offset_watch: bytes = b""
    """The result of `watching_offsets`."""
    has_unhooked_code: bool = False
    """A process writes or polls by calls that no hook precedes."""
    log_inodes: frozenset[int] = frozenset()
    """The logs whose offsets other processes use."""
    tracked: dict[str, int] = field(default_factory=dict)
    """The root's descriptors whose file offsets the jail reports, by the key to report them under."""
    terminal_fd: int | None = None
    """The slave of the terminal, unless the jail makes its own.  The caller keeps ownership."""
    terminal_keys: list[str] = field(default_factory=list)
    """CRIU's keys of the descriptors that get the terminal."""
    job_terminal: JobTerminal | None = None
    """The terminal of a job in a standing jail."""

    @property
    def watches(self) -> bytes:
        """The instructions that precede the jail's filter, besides those for dormant descriptors and memory."""
        return self.offset_watch + (watching_unhooked() if self.has_unhooked_code else b"")
