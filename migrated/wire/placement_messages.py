"""The messages of a standing link, which joins a placer to a standing shim.  Pure.

    placer                          standing shim
    BuildJail               ──►
                            ◄──     JailBuilt, or Failed
                            ◄─►     LeaseRequest and LeaseGranted, for all jobs together
    NewDirectoryName        ──►
    StartJob                ──►
    ForJob(Go or Refuse)    ◄─►     ForJob(AtBarrier, or Failed if the program never ran)

From then on ForJob carries the messages of an ordinary guest.  Failed can also follow Go, if execve(2) fails.
"""

from typing import Final

import msgspec

from migrated.catch.description import ProgramStart
from migrated.wire.framing import LENGTH_BYTES, pack, unpack
from migrated.wire.messages import BadMessage, Message, Prepare

HOMES_TMP: Final = "/tmp"


class BuildJail(Message, tag="BuildJail"):
    """From home, first of all.  `clocks_ns`, `mfs_at_home`: see JailFacts; `lease_s`, `grace_s`: see Go.

    `prepare`: an enclosed Prepare with the sections that are the same for all jobs.  `for_compilers`: build a compiler
    jail.  `temporaries`: a symbolic link to HOMES_TMP, alone in its directory.
    """

    hostname: str
    domainname: str
    clocks_ns: tuple[int, int]
    lease_s: float
    grace_s: float
    prepare: bytes
    mfs_at_home: str = ""
    for_compilers: bool = False
    temporaries: str = ""


class JailBuilt(Message, tag="JailBuilt"):
    """From the host: jobs can start."""


class StartJob(Message, tag="StartJob"):
    """From home: fork a process for `program`, and answer in ForJob.  A link never uses a job's number again.

    `children`: the first PID for its descendants, and the end of that range.  `prepare`: an enclosed Prepare with the
    job's relays and sections.  `relayed`: the relay behind each descriptor that is no terminal.  `inherited`: the
    number in the file server of each regular file that is not opened by its name; the offset is in `program`.  Both
    list only the lowest of duplicate descriptors.  `may_fork`: its children need no deputies.  Otherwise it is
    recalled before it forks more than `forks` times.
    """

    job: int
    program: ProgramStart
    children: tuple[int, int]
    prepare: bytes
    relayed: dict[int, int] = msgspec.field(default_factory=dict)
    inherited: dict[int, int] = msgspec.field(default_factory=dict)
    tty_index: int | None = None
    may_fork: bool = True
    forks: int = 0


class NewDirectoryName(Message, tag="NewDirectoryName"):
    """From home: a directory was renamed to `path`.  getcwd(2) on the host says so only after a lookup of that."""

    path: bytes


class WantRunning(Message, tag="WantRunning"):
    """From home, after Go: answer with Running as soon as Failed cannot follow any more."""


class ForJob(Message, tag="ForJob"):
    """The envelope of one message of a job.  Without a body: the sender has closed that job's link."""

    job: int
    body: bytes = b""


def enclose(message: Message) -> bytes:
    """Encode a message, with its sections, as a field of another.  Raises BadMessage."""
    return pack(message)[LENGTH_BYTES:]


def enclosed_prepare(body: bytes) -> Prepare:
    """Decode the field `prepare`.  Raises BadMessage."""
    if not isinstance(message := unpack(body), Prepare):
        raise BadMessage(f"{type(message).__name__} in place of Prepare")
    return message
