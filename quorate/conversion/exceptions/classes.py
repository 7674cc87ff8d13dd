"""Name the classes of an exception where it is raised, and find them again in another process or release.

A class is *importable* if it is an attribute of its module. Only such a class can be followed to another module, or be
known to be gone. A class that is local to a function, or that a library creates on demand, may simply not exist yet.

Invariant: nothing is imported and no code runs because of a name from the network.
"""

import enum
import importlib.machinery
import importlib.util
import itertools
import os
import re
import sys
import traceback
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Literal

from quorate.errors import QuorateError

CLASSES_MAX = 16
"""Maximum number of classes recorded from the exception's MRO."""
NAMESAKES_MAX = 4
"""How many classes of one name an error matches. A reloaded module or a class factory defines a name repeatedly."""

ErrorFields = Mapping[str, Any]
"""The fields of an `ErrorInfo`."""
Presence = Literal["present", "removed", "no_module"]


def name_class(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def is_importable(cls: type) -> bool:
    # Every process has the built-in classes, and its own main script.
    return cls.__module__ not in ("builtins", "__main__") and _look_up(name_class(cls)) is cls


def may_match(cls: type) -> bool:
    """Return whether the error of a task may be an instance of this class."""
    # `StopIteration` would silently end the caller's loop.
    if not issubclass(cls, Exception) or issubclass(cls, QuorateError | StopIteration | StopAsyncIteration):
        return False
    bases = [base for base in cls.__mro__ if base not in (BaseException, BaseExceptionGroup)]
    return all(issubclass(base, Exception) for base in bases if issubclass(base, BaseException))


def list_namesakes(classes: Collection[type]) -> list[str]:
    """Name the other importable exception classes that have the name of one of these, and so are not its successors."""
    names = {cls.__qualname__ for cls in classes}
    found = [cls for cls in _list_subclasses(Exception) if cls.__qualname__ in names] if names else []
    return sorted({name_class(cls) for cls in found if cls not in classes and is_importable(cls)})


def find_classes(error: ErrorFields) -> list[type[Exception]]:
    """Return the exception classes of this process that a recorded error had, most specific first."""
    return [cls for classes in _resolve_classes(error).values() for cls in classes]


def find_enum(name: str, *, was_importable: bool) -> type[enum.Enum] | None:
    """Return the enumeration of this process that had a name, or None. Of several copies, prefer the latest."""
    candidates = _list_subclasses(enum.Enum)
    if was_importable:
        cls = _look_up(name) or _find_moved(name, enum.Enum)
        if cls is not None:
            return cls if issubclass(cls, enum.Enum) else None
        candidates = (each for each in candidates if each.__module__ == "__main__")
    matches = _find_by_name(name, candidates, limit=1)
    return matches[-1] if matches else None


def describe_changed_class(error: ErrorFields, *, was_raised_here: bool) -> str:
    """Describe a class of a recorded error that this process no longer has as it was, or return "".

    Args:
        error: The recorded error.
        was_raised_here: Whether the caller's own code raised it, so that its modules cannot be those of other peers.
    """
    names = error.get("classes", ())
    importable = error.get("importable", ())
    if not importable:
        return ""
    resolved = _resolve_classes(error)
    for name in importable:
        if is_gone(name, was_raised_here=was_raised_here) and not any(map(is_importable, resolved.get(name, ()))):
            return f"the class {name} was renamed or removed; keep its old name as an alias"
    if not 0 < len(names) < CLASSES_MAX or names[0] not in importable or not resolved[names[0]]:
        return ""
    if names[0] in names[1:]:  # The class has taken the name of a base, which does not have its other bases.
        return ""
    current = resolved[names[0]][0]
    base_names = {base.__qualname__ for base in current.__mro__}
    for name in names[1:]:
        bases = tuple(resolved[name])
        if bases and not issubclass(current, bases) and name.partition(":")[2] not in base_names:
            return f"the class {names[0]} no longer derives from {name}"
    return ""


def is_gone(name: str, *, was_raised_here: bool) -> bool:
    """Return whether an importable class is known to have left its module."""
    presence = _find_presence(name)
    if presence == "no_module":  # Other peers may have packages that this one lacks.
        return was_raised_here or _package_of(name) in sys.modules
    return presence == "removed" and name.partition(":")[0] in sys.modules


def _resolve_classes(error: ErrorFields) -> dict[str, list[type[Exception]]]:
    names = list(error.get("classes", ()))
    resolved: dict[str, list[type[Exception]]] = {name: [] for name in names}
    found: set[type] = set()
    candidates: list[type[Exception]] = type.__subclasses__(Exception)
    for position, name in reversed(list(enumerate(names))):
        matches = _find_by_name(name, candidates, NAMESAKES_MAX)[-NAMESAKES_MAX:]
        if name in error.get("importable", ()):
            bases = names[position + 1 :] if position == 0 else ()
            current = _look_up(name) or _find_moved(name, Exception, bases, error.get("namesakes", ()))
            matches += [] if current is None else [current]
        for cls in reversed(matches):
            if cls not in found and cls is not Exception and may_match(cls):
                found.add(cls)
                resolved[name].append(cls)
                candidates += type.__subclasses__(cls)
    return resolved


def _find_by_name(name: str, candidates: Iterable[type], limit: int) -> list[Any]:
    """Return the classes that have a name. Of more than `limit`, prefer those that the calling code refers to by it."""
    module, _, qualified_name = name.partition(":")
    matches = [cls for cls in candidates if cls.__qualname__ == qualified_name and _is_defined_in(cls, module)]
    if len(matches) <= limit:
        return matches
    # Each call of a function has its own copy of a local class, and so has each execution of a module.
    variable = qualified_name.rpartition(".")[2]
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe())]
    visible = {id(scope.get(variable)) for frame in frames for scope in (frame.f_locals, frame.f_globals)}
    return [cls for cls in matches if id(cls) in visible] or matches


def _is_defined_in(cls: type, module: str) -> bool:
    if cls.__module__ != "__main__" or module == "__main__":
        return cls.__module__ == module
    # Workers import the caller's script under its own name.
    script = vars(sys.modules["__main__"])
    stem = os.path.splitext(os.path.basename(script.get("__file__") or ""))[0]
    return module.rpartition(".")[2] == stem


def _look_up(name: str) -> Any:
    """Return the class that a loaded module has under a name, which may be an alias, or None."""
    module, _, qualified_name = name.partition(":")
    value: object = sys.modules.get(module)
    for part in qualified_name.split("."):
        value = _read_namespace(value).get(part)
        if not issubclass(type(value), type):
            return None
    return value


def _read_namespace(owner: object) -> Mapping[str, Any]:
    if issubclass(type(owner), type):
        return vars(owner)
    try:
        namespace: Mapping[str, Any] = object.__getattribute__(owner, "__dict__")  # `vars` would load a lazy module.
    except AttributeError:
        return {}
    return namespace


def _find_moved(name: str, root: type, bases: Sequence[str] = (), others: Collection[str] = ()) -> Any:
    """Return the only class that can be the named one in another module, or None. It is none of `others`."""
    qualified_name = name.partition(":")[2]
    package = _package_of(name)
    base_names = {base.partition(":")[2] for base in bases}
    namesakes = [
        cls
        for cls in _list_subclasses(root)
        if cls.__qualname__ == qualified_name and name_class(cls) not in others and is_importable(cls)
    ]
    same_package = [cls for cls in namesakes if _package_of(name_class(cls)) == package]
    namesakes = same_package or [cls for cls in namesakes if not _is_library(cls.__module__)]
    if len(namesakes) > 1:
        namesakes = [cls for cls in namesakes if base_names <= {base.__qualname__ for base in cls.__mro__}]
    return namesakes[0] if len(namesakes) == 1 and _find_presence(name) != "present" else None


def _find_presence(name: str) -> Presence:
    """Find out whether a module still has a class. If that would take an import, assume that it does."""
    module, _, qualified_name = name.partition(":")
    if module in sys.modules:
        is_lazy = "__getattr__" in _read_namespace(sys.modules[module])
        return "present" if is_lazy or _look_up(name) is not None else "removed"
    try:
        spec = _find_spec(module)
        if spec is None:
            return "no_module"
        # A package often presents the classes of its private modules as its own.
        if spec.submodule_search_locations or not isinstance(spec.loader, importlib.machinery.SourceFileLoader):
            return "present"
        source = spec.loader.get_source(spec.name) or ""
    except (ImportError, ValueError, SyntaxError, KeyError):
        return "present"
    return "present" if re.search(rf"\bclass\s+{re.escape(qualified_name.partition('.')[0])}\b", source) else "removed"


def _find_spec(module: str) -> importlib.machinery.ModuleSpec | None:
    """Like `importlib.util.find_spec`, but do not import the parent packages."""
    parent = module.rpartition(".")[0]
    if not parent:
        return importlib.util.find_spec(module)
    package = _find_spec(parent)
    if package is None or package.submodule_search_locations is None:
        return None
    return importlib.machinery.PathFinder.find_spec(module, list(package.submodule_search_locations))


def _package_of(name: str) -> str:
    return name.partition(":")[0].partition(".")[0]


def _is_library(module: str) -> bool:
    """Return whether a module is installed, so that a class of another package cannot have moved into it."""
    file = str(_read_namespace(sys.modules[module]).get("__file__"))
    return _package_of(module) in sys.stdlib_module_names or "site-packages" in file or "dist-packages" in file


def _list_subclasses(root: type) -> Iterable[type]:
    # Every failed attempt visits the thousands of exception classes of its process, so the inner loops stay in C.
    found: dict[int, type] = {}
    level = [root]
    while level:
        level = list(itertools.chain.from_iterable(map(type.__subclasses__, level)))
        found.update(zip(map(id, level), level, strict=True))
    return found.values()
