"""Describe the public Python API. `make api` runs this module to record the description in `public_api.txt`.

Invariant: the description is the same on every version of Python, so it has no annotations.
"""

import dataclasses
import enum
import importlib
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, is_typeddict

import msgspec

ROOT = Path(__file__).resolve().parents[2]
FIXTURE = Path(__file__).with_suffix(".txt")
POLICY = (ROOT / "docs/reference/compatibility.md").read_text("utf-8")
REFERENCE = (ROOT / "docs/reference/python.md").read_text("utf-8")

PUBLIC_MODULES = re.findall(r"^\| `(quorate[\w.]*)` \|", POLICY, re.MULTILINE)
HIDDEN_MEMBERS = dict(re.findall(r'^::: (\S+)\n(?: .*\n)*? +filters: \["!\^_", "!(.*)"\]', REFERENCE, re.MULTILINE))
"""For a module or class, a pattern for the members that the reference omits because they are private."""

PRIVATE_CONSTRUCTORS = re.compile(
    r"quorate\.(types\.\w+|context\.\w+(?<!Error)|(Async)?(Handle|Grant|Leadership)|Context|TaskFunction|UpdateRequest)"
)
PROTOCOL_METHODS = {"__aenter__", "__aiter__", "__await__", "__call__", "__enter__", "__iter__"}


def describe_module(module_name: str) -> Iterator[str]:
    """Yield a line for each exported name and each of its members."""
    module, root = importlib.import_module(module_name), importlib.import_module("quorate")
    for name in sorted(module.__all__):
        path, value = f"{module_name}.{name}", getattr(module, name)
        if module is not root and getattr(root, name, None) is value:
            yield f"{path} is quorate.{name}"
        elif inspect.isclass(value):
            yield from _describe_class(path, value)
        else:
            yield _describe_value(path, value)


def _describe_class(path: str, cls: Any) -> Iterator[str]:
    if is_typeddict(cls):
        yield path
        yield from (f"{path}[{key!r}]" for key in sorted(cls.__annotations__))
        return
    own_classes = [base for base in cls.__mro__ if base.__module__.startswith("quorate.")]
    is_record = issubclass(cls, msgspec.Struct | tuple)
    has_constructor = is_record or getattr(cls.__init__, "__module__", "").startswith("quorate.")
    yield path + _describe_signature(cls) if has_constructor and not PRIVATE_CONSTRUCTORS.fullmatch(path) else path
    if issubclass(cls, BaseException):
        bases = [base for base in cls.__mro__[1:-1] if base not in own_classes or _is_exported(base)]
        yield f"{path} extends {', '.join(base.__name__ for base in bases)}"

    names = {name for base in own_classes for name in vars(base)}
    names.update(name for base in own_classes for name in _list_documented_attributes(base))
    if dataclasses.is_dataclass(cls):
        names.update(field.name for field in dataclasses.fields(cls))
    hidden = HIDDEN_MEMBERS.get(path) or HIDDEN_MEMBERS.get(path.rpartition(".")[0])
    for name in sorted(names):
        is_private = name.startswith("_") or (hidden and re.search(hidden, name))
        if not is_private or name in PROTOCOL_METHODS:
            yield _describe_value(f"{path}.{name}", getattr(cls, name, None))


def _is_exported(error: type) -> bool:
    modules = map(importlib.import_module, ("quorate", "quorate.context", "quorate.guards", "quorate.testing"))
    return any(error.__name__ in module.__all__ for module in modules)


def _list_documented_attributes(cls: type) -> list[str]:
    section = inspect.cleandoc(cls.__doc__ or "").partition("\nAttributes:\n")[2].partition("\n\n")[0]
    return re.findall(r"^    (\w+):", section, re.MULTILINE)


def _describe_value(path: str, value: object) -> str:
    if not inspect.isfunction(value) and not inspect.ismethod(value):
        return path
    suffix = " async" if inspect.iscoroutinefunction(value) else ""
    return path + _describe_signature(value) + suffix


def _describe_signature(function: Any) -> str:
    parameters = [
        parameter.replace(annotation=parameter.empty, default=_simplify_default(parameter.default))
        for parameter in inspect.signature(function).parameters.values()
    ]
    return str(inspect.Signature(parameters)).replace("=Ellipsis", "=...")


def _simplify_default(default: object) -> object:
    is_literal = isinstance(default, str | bytes | int | float | enum.Enum | None) or default == ()
    return default if is_literal or default is inspect.Parameter.empty else ...


def read_recorded() -> dict[str, list[str]]:
    """Return the recorded lines of each module."""
    sections = [section.splitlines() for section in FIXTURE.read_text("utf-8").split("\n\n")]
    return {heading.removeprefix("# "): lines for heading, *lines in sections}


def record() -> None:
    sections = ["\n".join([f"# {name}", *describe_module(name)]) for name in PUBLIC_MODULES]
    FIXTURE.write_text("\n\n".join(sections) + "\n", "utf-8")


if __name__ == "__main__":
    record()
