"""Each kind of output carries any name: exactly where it is used again, and as printable text where it is shown."""

import asyncio
import json
import os
import subprocess

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from omprotocol.frames import encode_frame, read_frame
from omprotocol.json_names import decode_json, encode_json
from omprotocol.printable_text import printable, shell_word
from omprotocol.reason import Reason, as_utf8
from tests.support.odd_names import PIECES

NAMES = st.lists(st.sampled_from(PIECES) | st.binary(max_size=3), max_size=6).map(
    lambda pieces: os.fsdecode(b"".join(pieces).replace(b"\0", b""))
)


class Named(msgspec.Struct):
    path: str
    by_number: dict[int, list[str]]


@settings(derandomize=True, deadline=None)
@given(NAMES)
def test_json_carries_a_name_exactly(name: str) -> None:
    line = encode_json(record := Named(name, {1: [name]}))
    assert b"\n" not in line
    assert decode_json(line, Named) == record
    assert json.loads(line.decode())["path"] == name
    assert json.loads(encode_json([name, Reason(name)])) == [name, as_utf8(name)]


@pytest.mark.parametrize(
    "text", [rb'["\udce9\ud800"]', rb'["\ud800"]', rb'["\udc00"]', rb'["\udce9", NaN]', rb'["\udce9"']
)
def test_json_that_stands_for_no_name_is_refused(text: bytes) -> None:
    with pytest.raises((ValueError, msgspec.MsgspecError)):
        decode_json(text, list)


@settings(derandomize=True, deadline=None)
@given(NAMES)
def test_a_peer_and_a_terminal_get_text(name: str) -> None:
    async def received() -> object:
        reader = asyncio.StreamReader()
        reader.feed_data(encode_frame({"rows": [{"name": name}]}))
        return await read_frame(reader)

    assert asyncio.run(received()) == {"rows": [{"name": as_utf8(name)}]}
    assert printable(name).isprintable()


@pytest.mark.needs("bash")
@settings(derandomize=True, deadline=None, max_examples=15)
@given(st.lists(NAMES, min_size=5))
def test_a_shell_reads_back_the_name(names: list[str]) -> None:
    words = " ".join(map(shell_word, names))
    assert words.isprintable()
    printed = subprocess.check_output(["bash", "-c", f"printf '%s\\0' {words}"])
    assert printed.split(b"\0")[:-1] == list(map(os.fsencode, names))
