"""Task dependencies, and the `$result` placeholders that pass a dependency's result as an argument.

Invariant: the names by which the tasks of one request refer to each other are replaced with task IDs at submission.
Afterwards `after` and every `{"$result": ...}` contain only task IDs, and the accepted tasks have no dependency cycle.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import NamedTuple, TypeVar

from quorate.conversion.references import unescape_key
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
    done: set[K] = set()
    for start in after:
        if start in done:
            continue
        path: dict[K, Iterable[K]] = {start: iter(after[start])}
        while path:
            current = next(reversed(path))
            following = next(iter(path[current]), None)
            if following is None:
                done.add(current)
                del path[current]
            elif following in path:
                members = list(path)
                return members[members.index(following) :]
            elif following in after and following not in done:
                path[following] = iter(after[following])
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
    name = reference.name
    if name not in results:
        raise MissingResult(
            f"$result: task {name} has no result available; it must be listed in `after` and must have succeeded"
        )
    return _follow_path(results[name], name, reference.path)


def _follow_path(value: Json, name: str, path: str) -> Json:
    """Follow a dotted path of object keys and list indexes, such as `a.b.0`."""
    for step in path.split(".") if path else ():
        value = untag_container(value)
        if isinstance(value, dict) and step in value:
            value = value[step]
        elif isinstance(value, list) and step.isascii() and step.isdigit() and int(step) < len(value):
            value = value[int(step)]
        else:
            raise MissingResult(
                f"$result: the result of task {name} has no {path!r}: the key or index {step!r} does not exist"
            )
    return value


class ResultReference(NamedTuple):
    """A placeholder for the result of a dependency.

    In `{"$result": name, "path": "a.b", "or": fallback}`, `path` and `or` are optional.
    """

    name: str
    path: str
    value: dict[str, Json]


def _parse_reference(value: dict[str, Json]) -> ResultReference | None:
    name, path = value.get("$result"), value.get("path", "")
    if isinstance(name, str) and isinstance(path, str) and len(value) == 1 + ("path" in value) + ("or" in value):
        return ResultReference(name, path, value)
    return None


def _replace_references(
    value: Json, replacement: Callable[[ResultReference], Json], depth: int, rename: Callable[[str], str] = str
) -> Json:
    if not isinstance(value, list | dict):
        return value
    if depth == 0:
        raise NestingTooDeepError(f"the arguments are nested deeper than {MAX_DEPTH} levels")
    if isinstance(value, list):
        return [_replace_references(item, replacement, depth - 1, rename) for item in value]
    reference = _parse_reference(value)
    if reference is not None:
        return replacement(reference)
    return {rename(key): _replace_references(item, replacement, depth - 1, rename) for key, item in value.items()}
