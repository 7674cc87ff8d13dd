"""Find the modules whose handlers and hooks a peer serves: the listed modules, and all that they import.

A worker process imports the listed modules itself, and sees which other modules appear. An embedded peer or a test may
find them imported already, and then follows the `import` statements in their source.

Invariants:
- Discovery imports no module that the listed modules would not import.
- Quorate's own modules count only if they are listed, so importing an integration does not enable its hooks.
"""

import ast
import functools
import importlib.util
import re
import sys
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any

from quorate.scheduling.model.handler import list_declaring_imports, list_recorded, module_members

_DECLARATION = re.compile(
    rb"^\s*@quorate\.(task|workflow)\b|^from (quorate|django[._]tasks) import [^#\n]*\b(task|workflow)\b", re.MULTILINE
)


def find_members(roots: Collection[str], new: Iterable[str] = ()) -> list[Any]:
    """Return the attributes and declarations of imported modules, and the declarations of all modules they import.

    Args:
        roots: The names of the modules. A package includes those of its submodules that have been imported.
        new: The modules that importing them is known to have loaded.
    """
    modules = {name: module for name, module in sys.modules.copy().items() if issubclass(type(module), ModuleType)}
    prefixes = tuple(f"{root}." for root in roots)
    listed = {name for name in modules if f"{name}.".startswith(prefixes)}
    declaring = {name for name in modules if _package_of(name) != "quorate" and list_recorded(_scope_of(modules[name]))}
    found = listed | declaring.intersection(new)
    if undecided := declaring - found:
        found |= _find_imported(listed, undecided, modules)
    # `sys.modules` is in the order in which the imports have finished, which keeps hooks in order of their definition.
    return [member for name, module in modules.items() if name in found for member in module_members(module)]


def _find_imported(roots: set[str], wanted: set[str], modules: dict[str, ModuleType]) -> set[str]:
    """Return those of the wanted modules that the roots import, directly or through other modules."""
    own_packages = set(map(_package_of, roots | wanted))
    reached = set(roots)
    pending = list(roots)
    while pending and not wanted <= reached:
        name = pending.pop()
        scope = _scope_of(modules[name])
        imported = set(list_declaring_imports(scope))
        file = scope.get("__file__") or ""
        package = _package_of(name)
        is_library = package == "quorate" or package in sys.stdlib_module_names or "-packages" in file
        if file.endswith(".py") and (package in own_packages or not is_library):
            imported |= _read_imports(file, scope.get("__package__") or "")
        unseen = (imported & modules.keys()) - reached
        reached |= unseen
        pending += unseen
    return wanted & reached


@functools.lru_cache(maxsize=4_096)
def _read_imports(file: str, package: str) -> frozenset[str]:
    """Return the names that the `import` statements of a file may load, including their parent packages."""
    names: list[str] = []
    with suppress(OSError, SyntaxError, ImportError):  # The file has changed since its import, or is in an archive.
        for statement in _list_import_statements(ast.parse(Path(file).read_bytes())):
            if isinstance(statement, ast.Import):
                names += [alias.name for alias in statement.names]
            else:
                base = importlib.util.resolve_name("." * statement.level + (statement.module or ""), package)
                names += [f"{base}.{alias.name}" for alias in statement.names]
    return frozenset(name.rsplit(".", depth)[0] for name in names for depth in range(name.count(".") + 1))


def _list_import_statements(node: ast.AST) -> Iterator[ast.Import | ast.ImportFrom]:
    """Yield the statements outside of functions, which are those that run when the module is imported."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Import | ast.ImportFrom):
            yield child
        elif not isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef | ast.expr):
            yield from _list_import_statements(child)


def list_unloaded(directory: Path, known: Iterable[str]) -> list[str]:
    """List the modules, other than tests, whose source declares a task but which have not been imported.

    The search covers the imported packages in the project's directory, and those that contain a known module.
    """
    own_packages = set(map(_package_of, known))
    found: list[str] = []
    for name, module in sys.modules.copy().items():
        is_package = "." not in name and name != "quorate" and issubclass(type(module), ModuleType)
        for root in map(Path, _scope_of(module).get("__path__", ()) if is_package else ()):
            if name in own_packages or root.parent == directory:
                found += _list_unloaded_in(root)
    return sorted(found)


def _list_unloaded_in(package: Path) -> Iterator[str]:
    for file in package.rglob("*.py"):
        parts = file.relative_to(package.parent).with_suffix("").parts
        name = ".".join(parts).removesuffix(".__init__")
        is_test = any(part in ("test", "tests", "conftest") or part.startswith("test_") for part in parts)
        if name not in sys.modules and not is_test and file.is_file() and _DECLARATION.search(file.read_bytes()):
            yield name


def _scope_of(module: ModuleType) -> dict[str, Any]:
    """Return a module's globals. `vars` would load a module that is imported lazily."""
    scope: dict[str, Any] = object.__getattribute__(module, "__dict__")
    return scope


def _package_of(name: str) -> str:
    return name.partition(".")[0]
