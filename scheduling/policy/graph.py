"""Task dependencies, and the `$result` placeholders that pass a dependency's result as an argument.

Invariant: the names by which the tasks of one request refer to each other are replaced with task IDs at submission.
Afterwards `after` and every `{"$result": ...}` contain only task IDs, and the accepted tasks have no dependency cycle.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import NamedTuple, TypeVar

from quorate.conversion.references import is_reference, unescape_key
from quorate.conversion.untyped import untag_container

Json = None | bool | int | float | str | list["Json"] | dict[str, "Json"]
"""A decoded JSON value."""

K = TypeVar("K", bound=Hashable)

MAX_DEPTH = 64
"""Maximum nesting depth of task arguments."""


class NestingTooDeepError(ValueError):
    """The arguments are nested deeper than `MAX_DEPTH`."""


class MissingResult(LookupError):
    """A `$result` reference names a task or path that has no result."""


def find_cycle(after: Mapping[K, Iterable[K]]) -> list[K]:
    """Find a dependency cycle in linear time, without recursion.

    Args:
        after: The dependencies of each task. A task that is not a key has none.

    Returns:
        Tasks of which each depends on the next and the last on the first, or an empty list.
    """
    # The sorter searches along its edges in the order in which they were added, so every peer finds the same cycle.
    sorter = TopologicalSorter[K](dict.fromkeys(after, ()))
    for task, dependencies in after.items():
        for dependency in dependencies:
            sorter.add(dependency, task)
    try:
        sorter.prepare()
    except CycleError as error:
        return list(error.args[1][:-1])
    return []


def rewrite_results(args: Json, ids_by_ref: Mapping[str, str]) -> Json:
    """Return `args` with each `$result` placeholder pointing to a task ID instead of a name local to the request."""

    def rename(reference: ResultReference) -> Json:
        return {**reference.value, "$result": ids_by_ref.get(reference.name, reference.name)}

    return _replace_references(args, rename, MAX_DEPTH)


def fill_results(
    args: Json, results: Mapping[str, Json], convert: Callable[["ResultReference", Json], Json] = lambda _, data: data
) -> Json:
    """Replace each reference in the arguments with its result, as returned by `convert`.

    Raises:
        MissingResult: A reference without a fallback names a missing task or path.
        NestingTooDeepError: The arguments are nested too deeply.
    """

    def fill(reference: ResultReference) -> Json:
        try:
            return convert(reference, _look_up_result(reference, results))
        except MissingResult:
            if "or" not in reference.value:
                raise
            return reference.value["or"]

    return map_references(args, fill)


def map_references(args: Json, replacement: Callable[["ResultReference"], Json]) -> Json:
    """Replace each reference in the arguments with what `replacement` returns for it, and unescape keys."""
    return _replace_references(args, replacement, MAX_DEPTH, unescape_key)


def _look_up_result(reference: "ResultReference", results: Mapping[str, Json]) -> Json:
    """Return the part of a result at the reference's dotted path of object keys and list indexes, such as `a.b.0`."""
    name, path, _ = reference
    if name not in results:
        problem = "has no result available; it must be listed in `after` and must have succeeded"
        raise MissingResult(f"$result: task {name} {problem}")
    value = results[name]
    for step in path.split(".") if path else ():
        value = untag_container(value)
        if isinstance(value, dict) and step in value:
            value = value[step]
        elif isinstance(value, list) and step.isascii() and step.isdigit() and int(step) < len(value):
            value = value[int(step)]
        else:
            problem = f"has no {path!r}: the key or index {step!r} does not exist"
            raise MissingResult(f"$result: the result of task {name} {problem}")
    return value


class ResultReference(NamedTuple):
    """A placeholder for the result of a dependency.

    In `{"$result": name, "path": "a.b", "or": fallback}`, `path` and `or` are optional.
    """

    name: str
    path: str
    value: dict[str, Json]


def _replace_references(
    value: Json, replacement: Callable[[ResultReference], Json], depth: int, rename: Callable[[str], str] = str
) -> Json:
    if not isinstance(value, list | dict):
        return value
    if depth == 0:
        raise NestingTooDeepError(f"the arguments are nested deeper than {MAX_DEPTH} levels")
    if isinstance(value, list):
        return [_replace_references(item, replacement, depth - 1, rename) for item in value]
    # A handle is a subclass of `dict`, which `is_reference` does not accept.
    if "$result" in value and is_reference(dict(value)) and isinstance(path := value.get("path", ""), str):
        return replacement(ResultReference(str(value["$result"]), path, value))
    return {rename(key): _replace_references(item, replacement, depth - 1, rename) for key, item in value.items()}
