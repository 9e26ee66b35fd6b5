"""Workers that only read a mapped file in /dev/shm, as joblib's do, run on different nodes until somebody writes."""

# ruff: noqa: F811 - the fixture is imported

import pytest

from omlab.node import Node
from tests.e2e.conftest import ask, migrate
from tests.e2e.files.test_shared_mappings import Start, new, refusal, where  # noqa: F401

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.fuse]


def test_readers_spread_and_come_home_before_a_write(home: Node, new: Start) -> None:
    parent, first, second, path = new(), new(), new(3), "/dev/shm/array"
    ask(parent, f"os.write(fd := opened('{path}'), b'a'), (own := mapped('{path}', writable=False))")
    ask(first, f"(memory := mapped('{path}', writable=False))")
    assert "together" in refusal(home, first)
    ask(parent, "os.close(fd)")
    migrate(home, first, 2)
    assert ask(second, f"(memory := mapped('{path}', writable=False))[:1]") == ask(first, "memory[:1]") == "b'a'"
    assert (where(home, first), where(home, second)) == (2, 3)
    assert ask(parent, f"mapped('{path}').write(b'b')") == "1"
    assert ask(first, "memory[:1]") == ask(second, "memory[:1]") == "b'b'"
    ask(parent, f"os.unlink('{path}')")
    assert "together" in refusal(home, first)  # a deleted file would move as a copy


def test_a_reader_sees_a_truncation_and_outlasts_the_removal(home: Node, new: Start) -> None:
    parent, reader, path = new(), new(), "/dev/shm/removed-array"
    ask(parent, f"(memory := mapped('{path}')).write(b'ab'), memory.close(), (own := mapped('{path}', writable=False))")
    ask(reader, f"(memory := mapped('{path}', writable=False))")
    migrate(home, reader, 2)
    assert ask(reader, "memory[:2]") == "b'ab'"
    ask(parent, f"os.truncate('{path}', 1), os.unlink('{path}')")
    assert ask(reader, "memory[:2]") == r"b'a\x00'"
    migrate(home, reader, 3)
    assert ask(reader, "memory[:2]") == r"b'a\x00'"
    home.run(["migrate", str(reader.pid), "home"])
    assert ask(reader, "memory[:2]") == r"b'a\x00'"
