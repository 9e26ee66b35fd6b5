"""What a shim and the client of /mfs say to each other about the jail's own mount of /mfs.  Plain data.

The shim mounts the file system, connects to a SEQPACKET socket of the client, and sends a JailUser with the FUSE device
and the mount's root.  So the client knows whose requests come from that device, and the kernel shares no cache with the
host's users.  The root keeps the file system alive until the shim has hung up, and the client has sent all writes.

The mount passes no fence.  A change of another node's files could wait out an outage, and be carried out after the job
has ended at home.  So the client holds such a request and sends a CHANGE.  The shim has the guest recalled, and ends
the request as one in a RecallMount, with an ANSWER.
"""

import struct
from pathlib import Path
from typing import Final

import msgspec

CHANGE: Final = struct.Struct("=Q2I")
"""The request, its thread, and the node whose file it is about to change."""
ANSWER: Final = struct.Struct("=QI")
"""The request and an errno."""


class JailUser(msgspec.Struct, frozen=True):
    """The user of a jail's processes: its home, its uid and name there, and its private uid here or 0."""

    home: int
    uid: int
    name: str
    private_uid: int


def clients_socket(run_dir: Path) -> Path:
    """Where the client listens.  Only root may enter its directory."""
    return run_dir / "mfs" / "jails" / "socket"
