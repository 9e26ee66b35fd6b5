"""The daemon and a home shim understand the lines of release 0.2.0, and write the same."""

import json

import msgspec
import pytest

from migrated.wire.request_socket import decode_reply, decode_request, encode_line
from migrated.wire.requests import AnswerLine, MoveReport, MovingRequest, NoResult, ShimStatus
from omprotocol.errors import MosixError
from tests.support.paths import TESTS

LINES = (TESTS / "samples/0.2.0/shim-requests.txt").read_bytes().splitlines()
REQUESTS = [line[2:] for line in LINES if line.startswith(b">")]
REPLIES = [line[2:] for line in LINES if line.startswith(b"<")]


def has_all(today, released):
    """Whether `today` has every field of `released`, with the same value."""
    if isinstance(released, dict):
        return all(name in today and has_all(today[name], value) for name, value in released.items())
    return today == released


def result_type(line):
    result = json.loads(line).get("result") or {}
    return ShimStatus if "state" in result else MoveReport if result else NoResult


def test_every_request_is_read_and_written_as_in_the_release():
    for line in REQUESTS:
        released = json.loads(line)
        del released["has_sequel"]  # the release reads its absence as false
        assert has_all(json.loads(encode_line(decode_request(line))), released)
    moving = {json.loads(line)["op"]: isinstance(decode_request(line), MovingRequest) for line in REQUESTS}
    assert moving == {"move": True, "home": True, "rejoin": True, "status": False, "cancel": False}


def test_every_reply_is_read_and_written_as_in_the_release():
    assert {result_type(line) for line in REPLIES} == {ShimStatus, MoveReport, NoResult}
    for line in REPLIES:
        today, released = json.loads(encode_line(decode_reply(line, result_type(line)))), json.loads(line)
        assert has_all(today, released)
        assert today.keys() == released.keys()  # the release takes any line with the key "progress" for progress


def test_a_refusal_of_the_release_keeps_its_code_and_reasons():
    answer = decode_reply(next(line for line in REPLIES if b'"error"' in line), MoveReport)
    with pytest.raises(MosixError) as raised:
        answer.value()
    assert (raised.value.code, list(raised.value.reasons), answer.over) == ("unmovable", ["direct_io"], True)


def test_a_name_that_is_not_utf8_passes():
    answer = AnswerLine(ok=False, over=False, error={"message": "/tmp/\udcff"})  # as release 0.1.0 sends it
    assert decode_reply(encode_line(answer), MoveReport).error == answer.error


@pytest.mark.parametrize("line", [b'{"op": "fly"}', b'{"op": "move"}', b'{"booking": {}}', b"[]"])
def test_an_unknown_request_is_rejected(line):
    with pytest.raises(msgspec.ValidationError):
        decode_request(line)
