"""Lays out time series charts.

`leather` chooses the axis ticks. It scores candidates by how round they are and how much space they waste, which a
simple rounding rule does not match. The lines need no library, because they only join the points.

The plot is an SVG image that stretches to fit its card. Labels and tooltips are HTML, so that text keeps its size.
"""

import math
from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import groupby
from typing import Final, NamedTuple

import leather

PLOT_SIZE: Final = 600
"""The width and height of the plot's coordinate system."""
_DURATION_UNITS: Final = ((7200, 3600, " h"), (120, 60, " min"), (2, 1, " s"), (0, 0.001, " ms"))
_COUNT_UNITS: Final = ((2e6, 1e6, "M"), (2e3, 1e3, "k"), (0, 1, ""))


class Series(NamedTuple):
    """A value for each interval, or None where there is no data. `tone` is the CSS class that sets the colour."""

    name: str
    tone: str
    values: Sequence[float | None]
    filled: bool = False


class Curve(NamedTuple):
    """The SVG path data of a series: its lines, its isolated points and the area below the lines."""

    name: str
    tone: str
    line: str
    dots: str
    area: str


class Chart(NamedTuple):
    """A chart for the `chart` macro. `ticks` label the grid lines from the top. `summary` is for screen readers."""

    title: str
    unit: str
    curves: list[Curve]
    ticks: list[str]
    tooltips: list[str]
    summary: str
    is_empty: bool


def build_chart(
    title: str,
    unit: str,
    times: Sequence[str],
    series: Sequence[Series],
    format_value: Callable[[float], str],
    *,
    is_duration: bool = False,
) -> Chart:
    """Lay out series that have one value for each of the `times`. Durations are in seconds."""
    known = {item.name: [value for value in item.values if value is not None] for item in series}
    peak = max((value for values in known.values() for value in values), default=0)
    maximum, ticks = _choose_axis(peak, _DURATION_UNITS if is_duration else _COUNT_UNITS)
    tooltips = []
    for position, time in enumerate(times):
        values = [(item.name, item.values[position]) for item in series]
        lines = [f"{name}: {format_value(value)}" for name, value in values if value is not None]
        tooltips.append("\n".join([time, *(lines or ["No data"])]))
    summary = " ".join(
        f"{name}: latest {format_value(values[-1])}, highest {format_value(max(values))}."
        for name, values in known.items()
        if values
    )
    curves = [_draw(item, maximum) for item in series]
    return Chart(title, unit, curves, ticks, tooltips, summary or "No data.", is_empty=not peak)


def _choose_axis(peak: float, units: Sequence[tuple[float, float, str]]) -> tuple[float, list[str]]:
    """Return the top of the vertical axis and its labels. `units` are (lowest peak, size, suffix), largest first."""
    _, size, suffix = next(unit for unit in units if peak >= unit[0])
    top = math.ceil(peak / size)
    if top <= 8 and not 0 < peak / size < 1:
        top = 4 if top <= 4 else 8  # These give whole numbers as ticks, which suits small counts.
    ticks = _choose_ticks(top)
    return ticks[-1] * size, [f"{tick:,g}{suffix}" if tick else "0" for tick in reversed(ticks)]


@lru_cache(maxsize=256)
def _choose_ticks(peak: int) -> tuple[float, ...]:
    return tuple(map(float, leather.Linear(0, peak).ticks()))


def _draw(series: Series, maximum: float) -> Curve:
    """Join consecutive values with lines. A value between two gaps becomes a dot."""
    points = [_project(position, value, len(series.values), maximum) for position, value in enumerate(series.values)]
    line = dots = area = ""
    for is_gap, group in groupby(points, key=lambda point: point is None):
        if is_gap:
            continue
        run = list(filter(None, group))
        path = "M " + " L ".join(f"{x} {y}" for x, y in run)
        if len(run) == 1:
            dots += f"{path}h0"
            continue
        first_x, _ = run[0]
        line += path
        area += f"{path}V{PLOT_SIZE}H{first_x}Z"
    return Curve(series.name, series.tone, line, dots, area if series.filled else "")


def _project(position: int, value: float | None, intervals: int, maximum: float) -> tuple[int, int] | None:
    """Return the coordinates of a value, in the middle of its interval. In SVG, the y-axis points down."""
    if value is None:
        return None
    return round(PLOT_SIZE * (position + 0.5) / intervals), round(PLOT_SIZE - PLOT_SIZE * value / maximum)
