"""Reversible in-memory patches of attributes and mappings."""

import dis
from typing import Any, Protocol

_MISSING = object()


class Patcher(Protocol):
    """The patching interface that mutants use. Both `Patch` and pytest's `MonkeyPatch` implement it."""

    def setattr(self, target: Any, name: str, value: Any, raising: bool = True) -> None: ...

    def setitem(self, table: Any, key: Any, value: Any) -> None: ...


class Patch:
    """A context manager that reverts its patches in reverse order on exit."""

    def __init__(self) -> None:
        self._attributes: list[tuple[Any, str, Any]] = []
        self._items: list[tuple[Any, Any, Any]] = []

    def setattr(self, target: Any, name: str, value: Any, raising: bool = True) -> None:
        """Set an attribute.

        Raises `AttributeError` if it does not exist, so a rename cannot silently disable a mutant.
        """
        before = vars(target).get(name, _MISSING)
        if before is _MISSING and raising:
            getattr(target, name)
        self._attributes.append((target, name, before))
        setattr(target, name, value)

    def setitem(self, table: Any, key: Any, value: Any) -> None:
        self._items.append((table, key, table.get(key, _MISSING)))
        table[key] = value

    def undo(self) -> None:
        while self._attributes:
            target, name, before = self._attributes.pop()
            if before is _MISSING:
                delattr(target, name)
            else:
                setattr(target, name, before)
        while self._items:
            table, key, before = self._items.pop()
            if before is _MISSING:
                del table[key]
            else:
                table[key] = before

    def __enter__(self) -> "Patch":
        return self

    def __exit__(self, *_error: object) -> None:
        self.undo()


def override_instance_attribute(patch: Patcher, cls: type, name: str, replacement: property) -> None:
    """Install a property on `cls` that overrides an instance attribute assigned in `cls.__init__`.

    Raises `AttributeError` if `__init__` does not set that name, so renaming the attribute cannot silently disable a
    mutant.
    """
    instructions = dis.get_instructions(vars(cls)["__init__"])
    if not any(op.opname == "STORE_ATTR" and op.argval == name for op in instructions):
        raise AttributeError(f"{cls.__name__}.__init__ does not assign {name!r}; update the mutant")
    patch.setattr(cls, name, replacement, raising=False)
