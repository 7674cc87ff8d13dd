"""The options of the `quorate` marker. Every pytest run loads this module."""

from typing import Any

import pytest

SEEDS_MAX = 1_000_000
PEERS_MAX = 9

MARK = "quorate"
MARK_OPTIONS = {"peers", "seeds", "check", "start", "crash_everywhere"}
UNINTERRUPTED = "quorate_uninterrupted"
"""The attribute of a test's report that lists the tasks and steps within which `crash_everywhere` tried no crash."""


def marker_options(node: Any) -> dict[str, Any]:
    """Return the options of the closest `quorate` marker, or raise `pytest.UsageError` if they are invalid."""
    mark = node.get_closest_marker(MARK)
    if mark is None:
        return {}
    if mark.args or not mark.kwargs.keys() <= MARK_OPTIONS:
        unknown = ", ".join([*map(repr, mark.args), *sorted(mark.kwargs.keys() - MARK_OPTIONS)])
        raise pytest.UsageError(
            f"{node.nodeid}: @pytest.mark.{MARK} takes {', '.join(sorted(MARK_OPTIONS))}; got {unknown}"
        )
    peers = mark.kwargs.get("peers", 3)
    seeds = mark.kwargs.get("seeds", 1)
    for name, value, maximum in (("peers", peers, PEERS_MAX), ("seeds", seeds, SEEDS_MAX)):
        if type(value) is not int or not 1 <= value <= maximum:
            raise pytest.UsageError(
                f"{node.nodeid}: {name} of @pytest.mark.{MARK} is {value!r}, expected 1 to {maximum}"
            )
    for name in ("check", "crash_everywhere"):
        if type(value := mark.kwargs.get(name, False)) is not bool:
            raise pytest.UsageError(
                f"{node.nodeid}: {name} of @pytest.mark.{MARK} is {value!r}, expected True or False"
            )
    return dict(mark.kwargs)
