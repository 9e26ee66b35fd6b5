"""The lines between the daemon and a home shim."""

import msgspec
import pytest

from migrated.wire.request_socket import decode_reply, decode_request, encode_line
from migrated.wire.requests import AnswerLine, MoveReport


def test_a_name_that_is_not_utf8_passes():
    answer = AnswerLine(ok=False, over=False, error={"message": "/tmp/\udcff"})
    assert decode_reply(encode_line(answer), MoveReport).error == answer.error


@pytest.mark.parametrize("line", [b'{"op": "fly"}', b'{"op": "move"}', b'{"booking": {}}', b"[]"])
def test_an_unknown_request_is_rejected(line):
    with pytest.raises(msgspec.ValidationError):
        decode_request(line)
