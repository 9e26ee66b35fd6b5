"""The offer that a home shim sends to a node's daemon, and the reservation that results from its answer."""

from typing import Annotated

import msgspec

from migrated.core.compatibility import Profile
from migrated.core.hints import Hints
from migrated.wire.messages import Hello
from migrated.wire.requests import Destination

_Port = Annotated[int, msgspec.Meta(gt=0, lt=65536)]


class GuestOffer(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of the peer verb `guest-offer`.

    The host reads them in two parts, so that it can refuse another protocol before it parses the rest: the conditions
    in `migrated.daemon.admission`, and the fields of `GuestSpec`, where they are described.
    """

    protocol: int
    profile: Profile
    waived: tuple[str, ...]
    users: list[tuple[int, str]]
    guard_regions: bool
    migration_id: str
    token: str
    pages_from: int
    pid: int
    uid: int
    command: str
    rss_bytes: int
    hints: Hints
    streamed: bool
    may_precopy: bool
    silence_s: float


class Ports(msgspec.Struct, frozen=True):
    """The answer to an offer: the ports on which the new guest shim listens, and its node's time of day."""

    control: _Port
    pages: _Port
    files: _Port
    time_s: float


class Reservation(msgspec.Struct, frozen=True):
    """An accepted offer: a guest shim waits 30 seconds for a connection that sends `hello`.

    `streamed`: the memory goes by the page stream (`migrated.memory.stream`) and not through CRIU's images.
    `may_precopy`: rounds of pre-copy may come first.  `may_compress`: the page stream may have compressed records.
    """

    destination: Destination
    hello: Hello
    ports: Ports
    streamed: bool
    may_precopy: bool = False
    may_compress: bool = False
