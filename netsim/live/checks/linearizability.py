"""Check the client history of a live run for linearizability.

This is the same history that is saved for `quorate netsim check --model submissions`. A timeout counts as a failure.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from quorate.netsim.linearizability import SUBMISSIONS, OperationHistory, SearchBudget, check
from quorate.netsim.linearizability.operation import format_value
from quorate.netsim.live.checks.guarantees import LiveCheckResult

BUDGET_S = 60.0
NAME = "client_history_is_linearizable"
GUARANTEE = "linearizable reads: the client history of each key is linearizable"


def check_history(lines: Iterable[Mapping[str, Any]]) -> LiveCheckResult:
    """Check the events produced by `evidence.history_lines`."""
    history = OperationHistory(SUBMISSIONS)
    for line in lines:
        history.record(line["process"], line["type"], line["f"], line["value"], line["key"])
    verdict = check(history.operations(), SUBMISSIONS, SearchBudget(seconds=BUDGET_S))
    if verdict.result == "linearizable":
        return LiveCheckResult(NAME, GUARANTEE, verdict.operations, [])
    if verdict.result == "unknown":
        return LiveCheckResult(
            NAME, GUARANTEE, verdict.operations, [f"the check of key {format_value(verdict.key)} timed out"]
        )
    operations = (
        [str(operation) for operation in verdict.counterexample.operations]
        if verdict.counterexample is not None
        else []
    )
    return LiveCheckResult(
        NAME, GUARANTEE, verdict.operations, [f"key {format_value(verdict.key)}: " + "; ".join(operations)]
    )
