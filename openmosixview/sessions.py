"""Authentication: the one-time token in the printed URL is exchanged for a session cookie.

Tokens and sessions exist only in memory. A token works once and expires after an hour, so a used URL in a log or a
browser history grants no access.
"""

import secrets
from collections.abc import Callable
from hashlib import sha256

from omprotocol.bounded_dict import BoundedDict

TOKEN_LIFE_S = 3600.0
MAX_TOKENS = 16
MAX_SESSIONS = 64
"""Limit on sessions. The least recently used one is dropped first."""
TOKEN_BYTES = 32


class Sessions:
    """Tokens and sessions of one view; `clock` gives monotonic seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._tokens: BoundedDict[bytes, float] = BoundedDict(MAX_TOKENS)
        self._sessions: dict[bytes, float] = {}

    def new_token(self) -> str:
        """Create a one-time token for a login URL."""
        token = secrets.token_urlsafe(TOKEN_BYTES)
        self._tokens[_digest(token)] = self._clock() + TOKEN_LIFE_S
        return token

    def exchange(self, token: str) -> str | None:
        """Redeem a token. Returns the new session's cookie, or None if the token is unknown, used or expired."""
        until = self._tokens.pop(_digest(token), None)
        if until is None or self._clock() >= until:
            return None
        cookie = secrets.token_urlsafe(TOKEN_BYTES)
        while len(self._sessions) >= MAX_SESSIONS:
            del self._sessions[min(self._sessions, key=self._sessions.__getitem__)]
        self._sessions[_digest(cookie)] = self._clock()
        return cookie

    def is_known(self, cookie: str) -> bool:
        """Whether the cookie belongs to a session."""
        key = _digest(cookie)
        if key not in self._sessions:
            return False
        self._sessions[key] = self._clock()
        return True


def _digest(secret: str) -> bytes:
    # Secrets are looked up by digest, so the timing of a comparison reveals nothing about them.
    return sha256(secret.encode("utf-8", "surrogatepass")).digest()
