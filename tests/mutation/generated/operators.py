"""Generate the mutations of one statement. This is the only module that needs mutmut to be installed."""

from collections.abc import Iterator

import libcst as cst
from libcst import matchers
from mutmut.mutation.mutators import mutation_operators

REDUNDANT_OPERATORS = {"string.lower", "string.upper"}
"""`string.wrap` already changes every string."""
SWAPPED_FUNCTIONS = {"min": "max", "max": "min", "any": "all", "all": "any"}
EMPTY_VALUE = matchers.Name("None") | matchers.Name("False") | matchers.Integer("0") | matchers.Float("0.0")
INFINITY = matchers.Call(func=matchers.Name("float"), args=[matchers.Arg(matchers.SimpleString())])


def mutate(statement: str) -> Iterator[str]:
    """Yield every variant of a statement or expression that differs from it by one mutation."""
    module = cst.parse_module(statement)
    for node in _walk(module):
        for replacement in _replacements(node):
            yield module.deep_replace(node, replacement).code


def _walk(node: cst.CSTNode) -> Iterator[cst.CSTNode]:
    if isinstance(node, cst.Annotation) or matchers.matches(node, INFINITY):
        return
    yield node
    for child in node.children:
        yield from _walk(child)


def _replacements(node: cst.CSTNode) -> Iterator[cst.CSTNode]:
    for kind, name, operator in mutation_operators:
        if not isinstance(node, kind) or name in REDUNDANT_OPERATORS:
            continue
        # Replacing one empty value with another is either harmless or a type error that mypy reports.
        if name != "assignment" or not matchers.matches(node.value, EMPTY_VALUE):
            yield from operator(node)
    # mutmut has no operators for a forgotten condition or a reversed bound, which are typical consensus bugs.
    if isinstance(node, cst.BooleanOperation):
        for operand in (node.left, node.right):
            yield operand.with_changes(lpar=[cst.LeftParen()], rpar=[cst.RightParen()])
    if isinstance(node, cst.Call) and isinstance(node.func, cst.Name) and node.func.value in SWAPPED_FUNCTIONS:
        yield node.with_changes(func=cst.Name(SWAPPED_FUNCTIONS[node.func.value]))
