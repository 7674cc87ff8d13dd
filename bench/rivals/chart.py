"""Draw the results as an SVG image with one bar chart per row.

The image has an opaque background, so it stays legible if the page's theme differs from the browser's colour scheme.
"""

from collections.abc import Iterator
from html import escape

from bench.measurement import format_number
from bench.rivals.results import Results, compute_quartiles
from bench.rivals.rows import ROWS, TITLES

COLUMNS = 3
MARGIN = 20
PANEL_WIDTH, PANEL_HEIGHT = 280, 155
FOOTER_HEIGHT = 14
LABEL_WIDTH = 66
BAR_WIDTH, BAR_HEIGHT, BAR_PITCH = 146, 16, 23
STYLE = """
svg { --page: #ffffff; --text: #1f2328; --muted: #59636e; --line: #d1d9e0; --quorate: #218bff; --rival: #afb8c1; }
@media (prefers-color-scheme: dark) {
  svg { --page: #0d1117; --text: #f0f6fc; --muted: #9198a1; --line: #3d444d; --quorate: #388bfd; --rival: #59636e; }
}
text { font: 13px system-ui, sans-serif; fill: var(--text); }
.title { font-weight: 600; font-size: 14px; }
.note { font-size: 12px; fill: var(--muted); }
.page { fill: var(--page); stroke: var(--line); }
.bar { fill: var(--rival); }
.quorate { fill: var(--quorate); }
.range { stroke: var(--text); stroke-width: 1.5; }
.axis { stroke: var(--line); }
"""


def draw_chart(results: Results) -> str:
    width = COLUMNS * PANEL_WIDTH + 2 * MARGIN
    height = -(-len(results.samples) // COLUMNS) * PANEL_HEIGHT + 2 * MARGIN + FOOTER_HEIGHT
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">',
        "<title>Quorate compared with Celery, Dramatiq, DBOS and Restate</title>",
        f"<style>{STYLE}</style>",
        f'<rect class="page" x="0.5" y="0.5" width="{width - 1}" height="{height - 1}" rx="6"/>',
    ]
    for number, name in enumerate(results.samples):
        down, across = divmod(number, COLUMNS)
        elements.append(f'<g transform="translate({MARGIN + across * PANEL_WIDTH} {MARGIN + down * PANEL_HEIGHT})">')
        elements += [*_draw_panel(results, name), "</g>"]
    footer = "Bars show the median and lines show the quartiles of the rounds. Each panel has its own scale."
    return "\n".join([*elements, _text(MARGIN, height - MARGIN, footer, "note"), "</svg>\n"])


def _draw_panel(results: Results, name: str) -> Iterator[str]:
    row = ROWS[name]
    values = {system: compute_quartiles(samples) for system, samples in results.samples[name].items()}
    yield _text(0, 14, row.title.replace("`", ""), "title")
    yield _text(0, 32, f"{row.unit}, {row.better} is better", "note")
    scale = BAR_WIDTH / (max(value.upper for value in values.values()) or 1)
    for number, (system, (lower, median, upper)) in enumerate(values.items()):
        top = 42 + number * BAR_PITCH
        low, high = (LABEL_WIDTH + value * scale for value in (lower, upper))
        yield _text(0, top + 13, TITLES[system], "label")
        yield f'<path class="axis" d="M{LABEL_WIDTH} {top - 3}v{BAR_PITCH}"/>'
        yield f'<path class="bar {system}" d="M{LABEL_WIDTH} {top}h{median * scale:.1f}v{BAR_HEIGHT}H{LABEL_WIDTH}z"/>'
        yield f'<path class="range" d="M{low:.1f} {top + BAR_HEIGHT / 2:g}H{high:.1f}"/>'
        yield _text(high + 6, top + 13, format_number(median), "label")


def _text(x: float, y: float, content: str, style: str) -> str:
    return f'<text class="{style}" x="{x:.0f}" y="{y:.0f}">{escape(content)}</text>'
