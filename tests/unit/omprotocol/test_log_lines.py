"""Text from a user cannot write a line of its own into a log."""

import logging
import sys

from omprotocol.log_lines import KeyValueFormatter

NAME = "x\n2030-01-01 ERROR journal.unwritable \x1b[31m\r\u2028\udcff"
ESCAPED = r"x\n2030-01-01 ERROR journal.unwritable \x1b[31m\r\u2028\udcff"


def line(**fields: object) -> str:
    record = logging.makeLogRecord({"msg": "home.recall_failed", "levelname": "WARNING", **fields})
    return KeyValueFormatter("%(levelname)s %(message)s").format(record)


def test_a_field_is_escaped_and_quoted() -> None:
    assert line(pid=7, cause=NAME, why="") == f"WARNING home.recall_failed pid=7 cause='{ESCAPED}' why=''"


def test_an_argument_of_the_message_is_escaped() -> None:
    assert line(msg="not moved: %s", args=(NAME,)) == f"WARNING not moved: {ESCAPED}"


def test_a_traceback_is_indented_below_the_fields() -> None:
    try:
        raise ValueError(NAME)
    except ValueError:
        first, *below = line(pid=7, exc_info=sys.exc_info()).splitlines()
    assert first == "WARNING home.recall_failed pid=7"
    assert below[0] == "  Traceback (most recent call last):"
    assert below[-2:] == ["  ValueError: x", "  " + ESCAPED.removeprefix(r"x\n")]
