"""The lines between a daemon and its home shims, and the signals that a user's deputy reports."""

import contextlib
import signal
import struct

from migrated.deputy.channel import parse_signal
from migrated.wire.request_socket import decode_reply, decode_request, encode_line
from migrated.wire.requests import AnswerLine, MoveReport, ProgressLine, ShimRequest
from tests.fuzz.inputs import examples

_ANSWER = AnswerLine(ok=True, over=False, result=examples(MoveReport)[0])
SEEDS = [
    *map(encode_line, [*examples(ShimRequest), *examples(ProgressLine), _ANSWER]),
    struct.pack("=I124x", signal.SIGTERM),
]


def run(data: bytes) -> bool:
    understood = [parse_signal(data)]
    with contextlib.suppress(ValueError):  # which msgspec's errors are too
        understood.append(decode_request(data))
    with contextlib.suppress(ValueError):
        understood.append(decode_reply(data, MoveReport))
    return any(one is not None for one in understood)
