"""Find the standard library names that Linux has and another system lacks, according to typeshed."""

import ast
import functools
import sys
from collections.abc import Iterator
from importlib.resources import files
from types import SimpleNamespace

MODULES = ("errno", "fcntl", "mmap", "os", "resource", "select", "selectors", "signal", "socket", "termios", "time")


@functools.cache
def missing_names(platform: str) -> dict[str, list[str]]:
    """Return the missing names by module, for a value of `sys.platform`."""
    missing = {}
    for module in MODULES:
        stub = files("mypy") / "typeshed/stdlib" / ("os/__init__.pyi" if module == "os" else f"{module}.pyi")
        body = ast.parse(stub.read_text("utf-8")).body
        missing[module] = sorted(set(_declared(body, "linux")) - set(_declared(body, platform)))
    return missing


def _declared(body: list[ast.stmt], platform: str) -> Iterator[str]:
    system = SimpleNamespace(platform=platform, version_info=sys.version_info)
    for statement in body:
        match statement:
            case ast.If():
                holds = eval(ast.unparse(statement.test), {"sys": system})  # noqa: S307 - a condition from typeshed
                yield from _declared(statement.body if holds else statement.orelse, platform)
            case ast.FunctionDef(name=name) | ast.ClassDef(name=name) | ast.AnnAssign(target=ast.Name(id=name)):
                yield name
            case ast.Assign(targets=[ast.Name(id=name)]):
                yield name
            case ast.ImportFrom():
                yield from (alias.name for alias in statement.names if alias.asname)
