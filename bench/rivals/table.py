"""Format the results as a Markdown table, aligned so that it is also readable in a terminal."""

from bench.measurement import format_number
from bench.rivals.results import ROWS, TITLES, Results, Row, Target


def format_table(results: Results) -> str:
    header = ["Work", *(TITLES[system] for system in results.systems), "Ratio", "Required", "Goal", "Verdict"]
    rows = [_build_cells(results, name) for name in results.samples]
    widths = [max(map(len, column)) for column in zip(header, *rows, strict=True)]
    lines = (header, ["-" * width for width in widths], *rows)
    table = "\n".join(f"| {' | '.join(map(str.ljust, cells, widths))} |" for cells in lines)
    runs = max(len(values) for samples in results.samples.values() for values in samples.values())
    summary = f"Medians of {runs} alternating runs, with the range in parentheses." if runs > 1 else "One run."
    caveat = " The workloads were shortened with --quick." if results.quick else ""
    ratio = "The ratio is Quorate's value divided by the rival's, or by its own in the row that is named."
    return f"{table}\n\n{summary}{caveat}\n{ratio}\n\n{_format_environments(results)}"


def _format_environments(results: Results) -> str:
    rows_by_environment: dict[str, list[str]] = {}
    for name, environment in results.environments.items():
        rows_by_environment.setdefault(environment, []).append(f"`{name}`")
    if len(rows_by_environment) == 1:
        return next(iter(rows_by_environment))
    return "\n\n".join(f"Rows {', '.join(rows)}:\n{environment}" for environment, rows in rows_by_environment.items())


def _build_cells(results: Results, name: str) -> list[str]:
    row = ROWS[name]
    ratios = {target.reference: results.ratio(name, target) for target in row.targets if target.reference}
    return [
        f"{row.title}, {row.unit}",
        *(_format_samples(results, name, system) for system in results.systems),
        ", ".join(f"{ratio:.2f}x {reference}" for reference, ratio in ratios.items() if ratio is not None),
        _format_target(row, row.required),
        _format_target(row, row.goal),
        results.verdict(name),
    ]


def _format_samples(results: Results, name: str, system: str) -> str:
    if not (values := results.samples[name].get(system)):
        return ""
    spread = f" ({format_number(min(values))}–{format_number(max(values))})" if len(values) > 1 else ""
    return format_number(results.median(name, system)) + spread


def _format_target(row: Row, target: Target | None) -> str:
    if target is None:
        return ""
    bound = "≥" if row.better == "higher" else "≤"
    return f"{bound} {target.limit:g}" + (f"x {target.reference}" if target.reference else "")
