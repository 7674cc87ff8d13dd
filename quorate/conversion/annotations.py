"""Evaluate annotations that are strings or contain forward references."""

import ast
import importlib
import inspect
import sys
import typing
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any


class UnsupportedTypeError(TypeError):
    """An annotation names a type that cannot be converted."""


class UnresolvedNameError(UnsupportedTypeError):
    """An annotation uses a name that is not defined, or not yet."""


@dataclass(eq=False)
class Scope:
    """The names that a handler's annotations can use.

    Attributes:
        global_names: The globals of the handler's module.
        local_names: The variables of the function or class body that declares the handler.
        may_import: Whether to run imports under `if TYPE_CHECKING:`. They are often circular, so they are safe only
            after the handler's module has been loaded.
    """

    global_names: dict[str, Any]
    local_names: Mapping[str, Any]
    may_import: bool

    def enter_class(self, cls: type) -> "Scope":
        """Return the scope of the annotations in a class body."""
        module = sys.modules.get(cls.__module__)
        is_own = module is None or cls.__module__ == self.global_names.get("__name__")
        nested = {name: value for name, value in vars(cls).items() if isinstance(value, type)}
        parameters = {parameter.__name__: parameter for parameter in getattr(cls, "__type_params__", ())}
        names = {**(self.local_names if is_own else {}), cls.__name__: cls, **nested, **parameters}
        return Scope(self.global_names if is_own else vars(module), names, may_import=self.may_import)

    def evaluate(self, annotation: Any) -> Any:
        holder = SimpleNamespace(__annotations__={"value": annotation})
        return self._get_hints(holder, self.global_names, [self.global_names.get("__name__", "")])["value"]

    def evaluate_fields(self, cls: type) -> dict[str, Any]:
        """Return the annotations of a class and its bases. Call this method on the scope of that class."""
        # `get_type_hints` needs the globals of a module that is not in `sys.modules`, such as one run with `runpy`.
        global_names = None if cls.__module__ in sys.modules else self.global_names
        return self._get_hints(cls, global_names, [base.__module__ for base in cls.__mro__])

    def _get_hints(self, holder: Any, global_names: dict[str, Any] | None, modules: Sequence[str]) -> dict[str, Any]:
        names = dict(self.local_names)
        while True:
            try:
                return typing.get_type_hints(holder, global_names, names, include_extras=True)
            except NameError as error:
                name = error.name or ""
                found = _import_name(modules, name) if self.may_import and name not in names else {}
                if not found:
                    raise UnresolvedNameError(
                        f"the annotation uses the name {name!r}, which is not defined at run time; define or import it "
                        "at the top level of the module"
                    ) from None
                names |= found
            except AttributeError as error:
                # The attribute may belong to a module that is still being imported.
                raise UnresolvedNameError(f"the annotation cannot be evaluated: {error}") from None
            except (TypeError, SyntaxError) as error:
                raise UnsupportedTypeError(f"the annotation cannot be evaluated: {error}") from None


def _import_name(modules: Sequence[str], name: str) -> dict[str, Any]:
    """Run the import that defines `name` under `if TYPE_CHECKING:` in one of the modules. Return {} on failure."""
    for module in filter(None, map(sys.modules.get, modules)):
        for statement in _find_guarded_imports(module):
            for alias in statement.names:
                if (alias.asname or alias.name.partition(".")[0]) != name:
                    continue
                try:
                    return {name: _run_import(statement, alias, module.__package__)}
                # The module may exist only as a stub, and importing it can raise anything.
                except Exception:  # noqa: BLE001
                    continue
    return {}


def _find_guarded_imports(module: Any) -> Iterator[ast.Import | ast.ImportFrom]:
    try:
        tree = ast.parse(inspect.getsource(module))
    except (OSError, TypeError, SyntaxError):
        return
    for block in tree.body:
        if isinstance(block, ast.If) and ast.unparse(block.test).rpartition(".")[2] == "TYPE_CHECKING":
            yield from (node for node in block.body if isinstance(node, ast.Import | ast.ImportFrom))


def _run_import(statement: ast.Import | ast.ImportFrom, alias: ast.alias, package: str | None) -> Any:
    if isinstance(statement, ast.Import):
        module = importlib.import_module(alias.name)
        return module if alias.asname else sys.modules[alias.name.partition(".")[0]]
    module = importlib.import_module("." * statement.level + (statement.module or ""), package)
    if hasattr(module, alias.name):
        return getattr(module, alias.name)
    return importlib.import_module(f"{module.__name__}.{alias.name}")
