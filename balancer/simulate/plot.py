"""Small charts as SVG text: lines for slowdown against rho or ages against nodes, and bars for speed-ups."""

import math
from collections.abc import Mapping, Sequence
from xml.sax.saxutils import escape

WIDTH, HEIGHT = 720, 440
LEFT, RIGHT, TOP, BOTTOM = 70, 170, 40, 60
BAR, BAR_GAP, BAR_LEFT = 14, 12, 215
COLOURS = ("#1b6ca8", "#c0392b", "#2e8b57", "#8e44ad", "#d68910", "#555555", "#16a085")


def line_chart(
    title: str,
    x_label: str,
    y_label: str,
    series: Mapping[str, Sequence[tuple[float, float]]],
    *,
    log_x: bool = False,
    log_y: bool = False,
) -> str:
    """The chart as an SVG document; each series is a list of (x, y).

    With logarithmic axes values must be > 0.
    """
    points = [point for line in series.values() for point in line]
    if not points:
        points = [(0.0, 0.0), (1.0, 1.0)]
    x_axis = _Axis([x for x, _ in points], log_x, LEFT, WIDTH - RIGHT)
    y_axis = _Axis([y for _, y in points] + ([] if log_y else [0.0]), log_y, HEIGHT - BOTTOM, TOP)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" font-family="sans-serif">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        _text(WIDTH / 2 - 50, 22, title, 15, "middle"),
        _text((LEFT + WIDTH - RIGHT) / 2, HEIGHT - 18, x_label, 12, "middle"),
        f'<g transform="rotate(-90 18 {HEIGHT / 2})">{_text(18, HEIGHT / 2, y_label, 12, "middle")}</g>',
    ]
    for value in x_axis.ticks():
        x = x_axis.place(value)
        parts.append(f'<line x1="{x:.1f}" y1="{TOP}" x2="{x:.1f}" y2="{HEIGHT - BOTTOM}" stroke="#eee"/>')
        parts.append(_text(x, HEIGHT - BOTTOM + 16, f"{value:g}", 11, "middle"))
    for value in y_axis.ticks():
        y = y_axis.place(value)
        parts.append(f'<line x1="{LEFT}" y1="{y:.1f}" x2="{WIDTH - RIGHT}" y2="{y:.1f}" stroke="#eee"/>')
        parts.append(_text(LEFT - 6, y + 4, f"{value:g}", 11, "end"))
    for i, (name, line) in enumerate(series.items()):
        colour = COLOURS[i % len(COLOURS)]
        path = " ".join(f"{x_axis.place(x):.1f},{y_axis.place(y):.1f}" for x, y in line)
        parts.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>')
        for x, y in line:
            parts.append(f'<circle cx="{x_axis.place(x):.1f}" cy="{y_axis.place(y):.1f}" r="3" fill="{colour}"/>')
        y = TOP + 14 + 18 * i
        parts.append(f'<rect x="{WIDTH - RIGHT + 14}" y="{y - 9}" width="12" height="4" fill="{colour}"/>')
        parts.append(_text(WIDTH - RIGHT + 32, y - 3, name, 12, "start"))
    parts.append("</svg>")
    return "\n".join(parts) + "\n"


def bar_chart(
    title: str, x_label: str, groups: Mapping[str, Mapping[str, float]], *, mark: float = 0.0, reference: str = ""
) -> str:
    """Horizontal bars as an SVG document: for each group, a value >= 0 by series.

    A dashed line is drawn at `mark`. The series named `reference` gets grey ticks instead of bars.
    """
    series = list(dict.fromkeys(name for bars in groups.values() for name in bars))
    colours = {name: COLOURS[i % len(COLOURS)] for i, name in enumerate(series)}
    values = [value for bars in groups.values() for value in bars.values()]
    axis = _Axis([0.0, mark, *(1.1 * value for value in values)], False, BAR_LEFT, WIDTH - RIGHT)
    heights = {group: BAR * len(bars.keys() - {reference}) for group, bars in groups.items()}
    bottom = TOP + sum(heights.values()) + BAR_GAP * (len(groups) + 1)
    height = bottom + BOTTOM
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif">',
        f'<rect width="{WIDTH}" height="{height}" fill="white"/>',
        _text(WIDTH / 2, 22, title, 15, "middle"),
        _text((BAR_LEFT + WIDTH - RIGHT) / 2, height - 18, x_label, 12, "middle"),
    ]
    for value in axis.ticks():
        x = axis.place(value)
        parts.append(f'<line x1="{x:.1f}" y1="{TOP}" x2="{x:.1f}" y2="{bottom}" stroke="#eee"/>')
        parts.append(_text(x, bottom + 16, f"{value:g}", 11, "middle"))
    x = axis.place(mark)
    parts.append(f'<line x1="{x:.1f}" y1="{TOP}" x2="{x:.1f}" y2="{bottom}" stroke="#555" stroke-dasharray="4"/>')
    y = TOP
    for group, bars in groups.items():
        y += BAR_GAP
        parts.append(_text(BAR_LEFT - 42, y + heights[group] / 2 + 4, group, 12, "end"))
        ticks = [_tick(axis.place(bars[reference]), y - 3, heights[group] + 4)] if reference in bars else []
        for name, value in bars.items():
            if name == reference:
                continue
            width = axis.place(value) - BAR_LEFT
            parts.append(
                f'<rect x="{BAR_LEFT}" y="{y}" width="{width:.1f}" height="{BAR - 2}" fill="{colours[name]}"/>'
            )
            parts.append(_text(BAR_LEFT - 4, y + BAR - 3, f"{value:.2f}", 12, "end"))
            y += BAR
        parts += ticks
    for i, name in enumerate(series):
        y = TOP + BAR_GAP + 18 * i
        square = f'<rect x="{WIDTH - RIGHT + 8}" y="{y}" width="12" height="12" fill="{colours[name]}"/>'
        parts.append(_tick(WIDTH - RIGHT + 14, y, 12) if name == reference else square)
        parts.append(_text(WIDTH - RIGHT + 24, y + 10, name, 12, "start"))
    parts.append("</svg>")
    return "\n".join(parts) + "\n"


def _tick(x: float, y: float, height: float) -> str:
    return f'<rect x="{x - 1.5:.1f}" y="{y}" width="3" height="{height}" fill="#999"/>'


def _text(x: float, y: float, text: str, size: int, anchor: str) -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" font-size="{size}" text-anchor="{anchor}">{escape(text)}</text>'


class _Axis:
    """Maps values to pixels; `start` and `end` are the pixels of the lowest and the highest value."""

    def __init__(self, values: Sequence[float], log: bool, start: float, end: float) -> None:
        self.log = log
        self.start, self.end = start, end
        low, high = min(values), max(values)
        self.low, self.high = (math.log10(low), math.log10(high)) if log else (low, high)
        if self.high - self.low < 1e-9:
            self.high = self.low + 1

    def place(self, value: float) -> float:
        scaled = math.log10(value) if self.log else value
        return self.start + (scaled - self.low) / (self.high - self.low) * (self.end - self.start)

    def ticks(self) -> list[float]:
        if self.log:
            first, last = math.floor(self.low), math.ceil(self.high)
            marks = [m * 10.0**e for e in range(first, last + 1) for m in (1, 2, 5)]
            return [m for m in marks if self.low - 1e-9 <= math.log10(m) <= self.high + 1e-9]
        span = self.high - self.low
        step = 10.0 ** math.floor(math.log10(span / 4))
        step *= next(m for m in (1, 2, 5, 10) if span / (step * m) <= 6)
        first = math.ceil(self.low / step - 1e-9)
        return [round(k * step, 10) for k in range(first, int(self.high / step + 1e-9) + 1)]
