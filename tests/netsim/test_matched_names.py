"""Check that the codes and event kinds that the simulator matches as strings still exist in the production code.

A comparison with a renamed string is always false, so it disables a check without failing any run.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.netsim.checkers import attempts, deadlines
from quorate.netsim.workload.coordination.base import TRANSIENT_REJECTIONS
from quorate.netsim.workload.tasks import PERMANENT_REJECTIONS
from quorate.scheduling.messages.rejections import MESSAGES

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
MATCHED_FIELDS = {"kind", "phase", "outcome", "reason", "detail", "state", "primitive", "rule", "mode"}


def nodes_in(*packages: str) -> Iterator[ast.AST]:
    for package in packages:
        for path in (ROOT / package).rglob("*.py"):
            yield from ast.walk(ast.parse(path.read_text("utf-8")))


def strings_in(nodes: Iterator[ast.AST]) -> set[str]:
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}


@pytest.fixture(scope="module")
def production_names() -> set[str]:
    return strings_in(nodes_in("consensus", "scheduling")) | {code.partition(".")[0] for code in MESSAGES}


def test_error_codes_listed_in_simulator_exist_in_production_code(production_names: set[str]) -> None:
    listed = {
        *PERMANENT_REJECTIONS,
        *TRANSIENT_REJECTIONS,
        *attempts.LOST,
        *attempts.EXTERNAL_ERRORS,
        deadlines.TOTAL_TIMEOUT,
    }
    assert listed - production_names == set()


def test_strings_that_simulator_compares_against_exist_in_production_code(production_names: set[str]) -> None:
    compared: set[str] = set()
    for node in nodes_in("netsim/checkers", "netsim/workload"):
        match node:
            case ast.Compare(left=ast.Attribute(attr=field)) if field in MATCHED_FIELDS:
                compared |= strings_in(ast.walk(node))
    assert {"granted", "needs_intervention"} <= compared
    assert compared - production_names == set()
