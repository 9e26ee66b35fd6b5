"""The effects that the pure membership core returns, for the daemon to carry out in order.

An effect that cannot be carried out (no interface, a full socket) may be dropped; the protocol repeats its messages.
"""

from dataclasses import dataclass
from typing import Literal

from omdiscd.core.member import Member, MemberState
from omdiscd.wire.messages import MembershipMessage


@dataclass(frozen=True)
class Multicast:
    """Send `message` to the group on every interface: to the discovery port or to the gossip port."""

    channel: Literal["discovery", "gossip"]
    message: MembershipMessage


@dataclass(frozen=True)
class Send:
    """Send `message` to one address (IPv4 as an integer) and UDP port."""

    address: int
    port: int
    message: MembershipMessage


@dataclass(frozen=True)
class MemberChanged:
    """A member changed state, or its daemon restarted."""

    member: Member
    before: MemberState | None


@dataclass(frozen=True)
class Report:
    """A log record: a fixed event name and its fields."""

    level: Literal["info", "warning"]
    event: str
    facts: tuple[tuple[str, str | int], ...]


type Effect = Multicast | Send | MemberChanged | Report
