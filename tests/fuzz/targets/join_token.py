"""The token of `mosctl join`."""

import os

from omprotocol.errors import MosixError
from omprotocol.join_token import SECRET_BYTES, JoinToken

SEEDS = [JoinToken("192.168.0.1", 4999, bytes(range(SECRET_BYTES))).text().encode()]


def run(data: bytes) -> bool:
    try:
        token = JoinToken.parse(os.fsdecode(data))
    except MosixError:
        return False
    assert len(token.secret) == SECRET_BYTES
    assert JoinToken.parse(token.text()) == token
    return True
