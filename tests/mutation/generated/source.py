"""Find the statements of a module that can be mutated, and name and compile their mutants.

A mutant's name consists of its function and the changed text. It contains no line number, so it stays valid when other
code changes.
"""

import ast
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from types import CodeType
from typing import NamedTuple

Mutator = Callable[[str], Iterable[str]]
"""Returns the mutations of a statement or expression."""
Target = ast.stmt | ast.expr

CONTEXT_TOKENS = 6
FAILPOINT = re.compile(r"[\w.]*hit\(")
TOKEN = re.compile(r"[\w.]+|[<>=!+|&*/-]+|.")


class SourceMutant(NamedTuple):
    """A function in which the statement or expression `target` is replaced with the text `replacement`."""

    name: str
    function: str
    function_line: int
    target: Target
    replacement: str

    @property
    def lines(self) -> range:
        return range(self.target.lineno, (self.target.end_lineno or 0) + 1)

    def compile(self, source: str, path: str) -> CodeType:
        """Return the code object of the mutated function, given the source of its module."""
        lines, target = source.encode().splitlines(keepends=True), self.target
        before = b"".join(lines[: self.lines[0] - 1]) + lines[self.lines[0] - 1][: target.col_offset]
        after = lines[self.lines[-1] - 1][target.end_col_offset :] + b"".join(lines[self.lines[-1] :])
        module = compile(before + self.replacement.encode() + after, path, "exec", dont_inherit=True)
        wanted = (self.function, self.function_line)
        return next(code for code in _nested_code(module) if (code.co_qualname, code.co_firstlineno) == wanted)


def find_mutants(source: str, mutate: Mutator) -> list[SourceMutant]:
    """Return the mutants of every function and method in a module."""
    mutants = []
    occurrences: Counter[str] = Counter()
    for qualified_name, function in _functions(ast.parse(source).body, ""):
        first_line = function.decorator_list[0].lineno if function.decorator_list else function.lineno
        for target in _targets(function):
            original = ast.unparse(target)
            variants = [ast.unparse(ast.parse(variant)) for variant in mutate(original)]
            if _can_delete(target, function):
                variants.append("pass")
            for variant in dict.fromkeys(variants):
                if variant == original:
                    continue
                name = f"{qualified_name}: {describe_change(original, variant)}"
                occurrences[name] += 1
                suffix = f" #{occurrences[name]}" if occurrences[name] > 1 else ""
                mutants.append(SourceMutant(name + suffix, qualified_name, first_line, target, variant))
    return mutants


def describe_change(original: str, mutated: str) -> str:
    """Return the changed text with some context, for example `now {> => >=} deadline`."""
    old, new = TOKEN.findall(original), TOKEN.findall(mutated)
    head = _common_length(old, new)
    tail = _common_length(old[head:][::-1], new[head:][::-1])
    while tail and any(_has_open_bracket(tokens[head:-tail]) for tokens in (old, new)):
        tail -= 1
    before, after = "".join(old[:head][-CONTEXT_TOKENS:]), "".join(old[len(old) - tail :][:CONTEXT_TOKENS])
    removed, added = "".join(old[head : len(old) - tail]), "".join(new[head : len(new) - tail])
    return f"{before}{{{removed} => {added}}}{after}".strip()


def _common_length(old: list[str], new: list[str]) -> int:
    shortest = min(len(old), len(new))
    return next((at for at in range(shortest) if old[at] != new[at]), shortest)


def _has_open_bracket(tokens: list[str]) -> bool:
    return tokens.count("(") + tokens.count("[") > tokens.count(")") + tokens.count("]")


def _functions(body: list[ast.stmt], prefix: str) -> Iterator[tuple[str, ast.FunctionDef]]:
    for node in body:
        if isinstance(node, ast.FunctionDef):
            yield prefix + node.name, node
        elif isinstance(node, ast.ClassDef):
            yield from _functions(node.body, f"{prefix}{node.name}.")


def _targets(parent: ast.AST) -> Iterator[Target]:
    """Yield simple statements and the conditions of compound ones, except docstrings, errors and failpoints."""
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.If | ast.While):
            yield node.test
        elif isinstance(node, ast.For):
            yield node.iter
        if hasattr(node, "body") and not isinstance(node, ast.expr):
            yield from _targets(node)
        elif isinstance(node, ast.stmt) and not isinstance(node, ast.Raise | ast.Assert):
            is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
            if not is_docstring and not FAILPOINT.match(ast.unparse(node)):
                yield node


def _can_delete(target: Target, function: ast.FunctionDef) -> bool:
    """Return whether omitting a statement is a plausible bug, rather than a certain `NameError` or type error."""
    if isinstance(target, ast.Assign):
        return function.name != "__init__" and not isinstance(target.targets[0], ast.Name)
    if isinstance(target, ast.Return):
        return target is not function.body[-1]
    return isinstance(target, ast.Expr | ast.AugAssign | ast.Delete)


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested_code(constant)
