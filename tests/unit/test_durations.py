"""Durations in messages."""

import pytest

from omprotocol.durations import rough_duration


@pytest.mark.parametrize(
    ("seconds", "text"), [(-1, "0 s"), (59.9, "59 s"), (119, "1 min"), (3600, "1 h"), (86399, "23 h 59 min")]
)
def test_a_duration_is_rounded_down(seconds: float, text: str) -> None:
    assert rough_duration(seconds) == text
