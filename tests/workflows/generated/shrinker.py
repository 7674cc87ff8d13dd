"""Reduce a failing program to a short one that fails in the same way.

The shrinker works on any tree of frozen dataclasses and tuples. It removes an item, replaces a statement with one of
its blocks, or resets a field to its default. Hypothesis would shrink the random choices instead, which takes many more
attempts, and each attempt costs a simulation.
"""

import dataclasses
from collections.abc import Iterator
from typing import Any

from tests.workflows.generated.comparison import check
from tests.workflows.generated.observation import Difference
from tests.workflows.generated.outside import UndefinedError
from tests.workflows.generated.program import Program
from tests.workflows.generated.statements import Statement


def shrink(program: Program, differences: list[Difference]) -> tuple[Program, list[Difference]]:
    """Return a program none of whose simplifications has a difference of the first kind, and its differences."""
    kind, position, failures = differences[0].kind, 0, 0
    candidates = list(simplify(program))
    # The search continues at the same position after a success, because the earlier candidates rarely start to fail.
    while failures < len(candidates):
        candidate = candidates[position % len(candidates)]
        try:
            found = check(candidate)
        except UndefinedError:
            found = []
        if any(difference.kind == kind for difference in found):
            program, differences, failures = candidate, found, 0
            candidates = list(simplify(program))
        else:
            position, failures = (position + 1) % len(candidates), failures + 1
    return program, differences


def simplify(node: Any) -> Iterator[Any]:
    """Yield the trees that are one step simpler, with the larger steps first."""
    if isinstance(node, tuple):
        for index in reversed(range(len(node))):
            yield node[:index] + node[index + 1 :]
        for index, item in enumerate(node):
            for block in _list_blocks(item) if isinstance(item, Statement) else ():
                yield node[:index] + block + node[index + 1 :]
            for simpler in simplify(item):
                yield (*node[:index], simpler, *node[index + 1 :])
    elif dataclasses.is_dataclass(node) and not isinstance(node, type):
        for field in dataclasses.fields(node):
            if field.default not in (dataclasses.MISSING, getattr(node, field.name)):
                yield dataclasses.replace(node, **{field.name: field.default})
        if isinstance(node, Program):
            yield from node.neighbours
        for field in dataclasses.fields(node):
            for simpler in simplify(getattr(node, field.name)):
                yield dataclasses.replace(node, **{field.name: simpler})


def _list_blocks(statement: Statement) -> Iterator[tuple[Statement, ...]]:
    for value in vars(statement).values():
        if isinstance(value, tuple) and value:
            yield from [value] if isinstance(value[0], Statement) else value
