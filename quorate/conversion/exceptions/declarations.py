"""Find the attributes that an exception class has gained since one of its errors was recorded.

A class *declares* the attributes that it annotates and those that its methods assign.

Invariant: an error records every declared name, so no attribute of an unchanged class is new.
"""

import contextlib
import dis
import functools
import inspect
import sys
from collections.abc import Collection, Iterable
from types import CodeType, FunctionType

from quorate.conversion.exceptions.attributes import SHARED_NAMES, is_attribute_name
from quorate.conversion.exceptions.classes import ErrorFields

UNSET_MAX = 64


def list_unset(cls: type, recorded: Collection[str]) -> tuple[str, ...]:
    """Name the declared attributes of a class that are not among the `recorded` ones."""
    return tuple(sorted(_find_declared(cls).difference(recorded))[:UNSET_MAX])


def is_new_attribute(cls: type, error: ErrorFields, name: str) -> bool:
    """Return whether a class declares an attribute that it did not declare when the error was recorded."""
    unset = error.get("unset", ())
    if len(unset) >= UNSET_MAX:  # The list may be incomplete.
        return False
    if name in unset or name in error.get("attributes", ()) or name in error.get("omitted", ()):
        return False
    return name in _find_declared(cls)


def _find_declared(cls: type) -> set[str]:
    names: set[str] = set()
    for base in cls.__mro__:
        with contextlib.suppress(Exception):  # A metaclass can raise anything.
            for member in vars(base).values():
                method = inspect.unwrap(member) if type(member) in (FunctionType, classmethod, staticmethod) else None
                if type(method) is FunctionType:
                    names |= _find_assigned(method.__code__)
            names.update(_list_annotated(base))
    return {name for name in names if is_attribute_name(name) and name not in SHARED_NAMES}


@functools.lru_cache(maxsize=1024)
def _find_assigned(code: CodeType) -> frozenset[str]:
    return frozenset(each.argval for each in dis.get_instructions(code) if each.opname == "STORE_ATTR")


def _list_annotated(cls: type) -> Iterable[str]:
    if sys.version_info >= (3, 14):
        import annotationlib

        return annotationlib.get_annotations(cls, format=annotationlib.Format.FORWARDREF)
    return inspect.get_annotations(cls)
