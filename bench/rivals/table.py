"""Format the results as Markdown tables. The full table is aligned so that it is also readable in a terminal."""

from collections.abc import Callable

from bench.measurement import format_number
from bench.rivals.results import Quartiles, Results
from bench.rivals.rows import OTHER, ROWS, TITLES, Row, Target

SUMMARY_ROWS = ("latency", "arguments", "bulk", "workflows", "idle-memory")
"""The rows of the project's README."""
LEGEND = """\
A value is the median of the rounds, with the lower and upper quartile in parentheses. A ratio is the median of the
rounds' ratios: Quorate's value divided by the rival's, or by its own in the row that is named."""


def format_table(results: Results) -> str:
    header = ["Work", *(TITLES[system] for system in results.systems), "Rounds", "Ratio", "Required", "Goal", "Verdict"]
    rows = [_build_cells(results, name) for name in results.samples]
    if OTHER in results.systems:
        header.append("Ratio to the other checkout")
        rows = [[*cells, _format_change(results, name)] for cells, name in zip(rows, results.samples, strict=True)]
    widths = [max(map(len, column)) for column in zip(header, *rows, strict=True)]
    lines = (header, ["-" * width for width in widths], *rows)
    table = "\n".join(f"| {' | '.join(map(str.ljust, cells, widths))} |" for cells in lines)
    caveat = "" if results.scale == 1 else f"\nThe workloads were scaled by {results.scale:g}."
    return f"{table}\n\n{LEGEND}{caveat}\n\n{_format_environments(results)}"


def format_summary(results: Results) -> str:
    """Return the medians of `SUMMARY_ROWS`, with the best value of each row in bold."""
    lines = [
        f"| Work | {' | '.join(TITLES[system] for system in results.systems)} |",
        "|---|" + "---:|" * len(results.systems),
    ]
    for name in SUMMARY_ROWS:
        row = ROWS[name]
        medians = {system: value.median for system in row.systems if (value := results.value(name, system))}
        best = (max if row.better == "higher" else min)(medians.values())
        unit = "/s" if row.unit == "tasks/s" else f" {row.unit}"
        texts = {system: format_number(median) + unit for system, median in medians.items()}
        cells = {system: f"**{text}** " if medians[system] == best else f"{text} " for system, text in texts.items()}
        lines.append(f"| {row.title} |" + "".join(f" {cells.get(system, '')}|" for system in results.systems))
    return "\n".join(lines)


def _format_environments(results: Results) -> str:
    rows_by_environment: dict[str, list[str]] = {}
    for name, environment in results.environments.items():
        rows_by_environment.setdefault(environment, []).append(f"`{name}`")
    if len(rows_by_environment) == 1:
        return next(iter(rows_by_environment))
    return "\n\n".join(f"Rows {', '.join(rows)}:\n{environment}" for environment, rows in rows_by_environment.items())


def _build_cells(results: Results, name: str) -> list[str]:
    row, rounds = ROWS[name], results.count_rounds(name)
    ratios = {target.reference: results.ratio(name, target) for target in row.comparisons}
    return [
        f"{row.title}, {row.unit}",
        *(_format_quartiles(results.value(name, system), rounds, format_number) for system in results.systems),
        str(rounds),
        ", ".join(_format_ratio(ratio, rounds, f"x {reference}") for reference, ratio in ratios.items() if ratio),
        _format_target(row, row.required),
        _format_target(row, row.goal),
        results.verdict(name),
    ]


def _format_change(results: Results, name: str) -> str:
    limit = ROWS[name].regression_limit
    warning = ", more than 10% worse" if results.meets(name, limit) is False else ""
    return _format_ratio(results.ratio(name, limit), results.count_rounds(name), "x") + warning


def _format_ratio(ratio: Quartiles | None, rounds: int, suffix: str) -> str:
    return _format_quartiles(ratio, rounds, "{:.2f}".format, suffix)


def _format_quartiles(value: Quartiles | None, rounds: int, to_text: Callable[[float], str], suffix: str = "") -> str:
    if value is None:
        return ""
    spread = f" ({to_text(value.lower)}–{to_text(value.upper)})" if rounds > 1 else ""
    return to_text(value.median) + suffix + spread


def _format_target(row: Row, target: Target | None) -> str:
    if target is None:
        return ""
    bound = "≥" if row.better == "higher" else "≤"
    return f"{bound} {format_number(target.limit)}" + (f"x {target.reference}" if target.reference else "")
