"""The join protocol: the peer protocol, with the token's secret in the place of the cluster key.

Both sides derive a certificate authority from the secret as nodes do from the key (`omprotocol.certificates`), so the
TLS 1.3 handshake proves to each that the other holds the token. The new machine then makes two requests:

    terms {address}  ->  Terms      may be repeated; fails if a node at that address could not be a member
    key {}           ->  {key}      succeeds once

Everything that can refuse a join is checked between the two, so a refusal does not use the token up.
"""

from typing import Annotated, Any

import msgspec

from omdiscd.control.registry import Caller
from omprotocol.cluster_key import KEY_BYTES
from omprotocol.errors import EXIT_REFUSED, MosixError

INVITER, JOINER = 1, 2
"""The two roles, as the node numbers in their certificates."""
TERMS_VERB, KEY_VERB = "terms", "key"
NODE_ID_VERB, GRANT_VERB = "node-id", "key-grant"
"""The peer verbs by which a member passes a new key on, under the old one."""
SHARED_SETTINGS = ("label", "group", "discovery_port", "gossip_port", "peer_port", "mfs_port")
"""The keys of [network] in which all nodes must agree."""
ADVISED_SETTINGS = ("multicast", "multicast_ttl")
"""The keys of [network] that a new node adopts unless it sets them itself."""


class Terms(msgspec.Struct, frozen=True):
    """What a new member needs beside the key.

    `node`: the inviter's number. `network`: its section [network]. `map`: the text of the static map, or empty.
    `key_fingerprint` and `members`, the node IDs that the inviter knows, tell whether the new node would leave another
    cluster.
    """

    node: int
    network: dict[str, Any]
    map: str
    key_fingerprint: str = ""
    members: list[str] = []


class KeyAnswer(msgspec.Struct, frozen=True):
    """The answer to `key`."""

    key: Annotated[bytes, msgspec.Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]


class SealedGrant(msgspec.Struct, frozen=True):
    """The arguments of `key-grant`: the sender's node ID, and what `omdiscd.joining.key_grant` has sealed."""

    sender: str
    grant: bytes


def require_root(caller: Caller, what: str = "invite and join") -> None:
    """Raise MosixError unless root asks: the group openmosix may neither read nor replace the cluster key."""
    if caller.uid != 0:
        raise MosixError("permission", f"Permission denied: only root may {what}.", EXIT_REFUSED)
