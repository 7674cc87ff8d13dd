"""Check that the client requests and responses of a chaos test are linearizable.

The test also saves this history, so that `quorate netsim check --model submissions` can check it again. If the check
runs out of time, it is reported as failed.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from quorate.netsim.linearizability import SUBMISSIONS, OperationHistory, SearchBudget, check
from quorate.netsim.linearizability.model import format_value
from quorate.netsim.live.checks.guarantees import LiveCheckResult

BUDGET_S = 60.0
NAME = "client_history_is_linearizable"
GUARANTEE = "linearizable reads: the client history of each key is linearizable"


def check_history(lines: Iterable[Mapping[str, Any]]) -> LiveCheckResult:
    """Check that the client history from `evidence.history_lines` is linearizable."""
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
