"""Colours of the view can be told apart: contrasts by WCAG 2.2 AA, in both colour schemes and on paper."""

import re

import pytest

from tests.support.paths import CHECKOUT

CSS = (CHECKOUT / "openmosixview/static/view.css").read_text()
TEXT, GRAPHIC = 4.5, 3.0
PAIRS = {
    TEXT: [
        *[("ink", ground) for ground in ("ground", "card", "raised", "accent-soft", "warn-soft", "bad-soft")],
        *[("soft", ground) for ground in ("ground", "card", "raised", "accent-soft", "track", "bad-soft", "warn-soft")],
        *[("accent", ground) for ground in ("ground", "card")],
        *[("ink", f"stay-{how}") for how in ("started", "placed", "moved", "returned")],
        ("on-accent", "accent"),
        ("good", "good-soft"),
        ("bad", "bad-soft"),
        ("bad", "card"),
        ("warn", "warn-soft"),
        ("warn", "card"),
        ("memory", "card"),
    ],
    GRAPHIC: [
        *[(f"line-{number}", "card") for number in range(1, 9)],
        ("strong-line", "card"),
        ("busy", "track"),
        ("memory", "track"),
        ("full", "track"),
        ("good", "card"),
    ],
}


def colours(start: str) -> dict[str, str]:
    """The variables of the first rule for :root after `start`."""
    block = CSS[CSS.index(start) :]
    return dict(re.findall(r"--([a-z0-9-]+): (#[0-9a-f]{3,6})", block[: block.index("}")]))


LIGHT = colours(":root")
SCHEMES = {
    "light": LIGHT,
    "dark": LIGHT | colours("prefers-color-scheme: dark"),
    "paper": LIGHT | colours("@media print"),
}


def luminance(colour: str) -> float:
    digits = colour[1:] if len(colour) == 7 else "".join(2 * digit for digit in colour[1:])
    parts = [int(digits[at : at + 2], 16) / 255 for at in (0, 2, 4)]
    linear = [part / 12.92 if part <= 0.04045 else ((part + 0.055) / 1.055) ** 2.4 for part in parts]
    return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]


def contrast(one: str, other: str) -> float:
    low, high = sorted((luminance(one), luminance(other)))
    return (high + 0.05) / (low + 0.05)


def test_the_formula() -> None:
    assert contrast("#000000", "#fff") == pytest.approx(21.0)
    assert contrast("#767676", "#ffffff") == pytest.approx(4.54, abs=0.01)


@pytest.mark.parametrize("scheme", SCHEMES)
def test_every_pair_that_is_used_is_readable(scheme: str) -> None:
    known = SCHEMES[scheme]
    poor = {
        f"{front} on {ground}": round(contrast(known[front], known[ground]), 2)
        for least, pairs in PAIRS.items()
        for front, ground in pairs
        if contrast(known[front], known[ground]) < least
    }
    assert poor == {}
