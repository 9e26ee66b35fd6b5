"""The token of `mosctl invite` and `mosctl join`: `ADDRESS:PORT/SECRET`.

It says where the invitation is served, and holds the secret with which both sides authenticate.
"""

import base64
import re
from dataclasses import dataclass, field
from ipaddress import AddressValueError, IPv4Address

from omprotocol.errors import EXIT_USAGE, MosixError

SECRET_BYTES = 20
_FORM = re.compile(r"([0-9.]{7,15}):([0-9]{1,5})/([a-z2-7]{32})")


@dataclass(frozen=True)
class JoinToken:
    """A join token. `secret` has SECRET_BYTES random bytes and is independent of the cluster key."""

    address: str
    port: int
    secret: bytes = field(repr=False)

    def text(self) -> str:
        """The token as one word that needs no quoting."""
        return f"{self.address}:{self.port}/{base64.b32encode(self.secret).decode().lower()}"

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Read a token. Raises MosixError `bad-token`, whose message does not repeat it."""
        found = _FORM.fullmatch(text)
        if found is not None and 0 < int(found[2]) < 65536:
            try:
                return cls(str(IPv4Address(found[1])), int(found[2]), base64.b32decode(found[3].upper()))
            except AddressValueError:
                pass
        message = "This is not a whole token (ADDRESS:PORT/SECRET): copy the line that 'mosctl invite' prints."
        raise MosixError("bad-token", message, EXIT_USAGE)
