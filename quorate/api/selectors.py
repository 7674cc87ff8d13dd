"""The rule that a plain string is always a task ID in the Python API.

Applications pass on IDs from their visitors, and the key in an address is much easier to guess than an ID.
"""

from quorate.errors import NotFoundError


class AddressText(str):
    """The text of an address that Quorate has built, or that the user of the CLI has typed."""

    __slots__ = ()


def trust_selector(text: str) -> str:
    """Return an ID or an address from a trusted source in the form that `check_selector` accepts."""
    return AddressText(text) if "=" in text else text


def check_selector(task: object) -> None:
    """Raise `NotFoundError` if a peer could take a task ID for an address."""
    if "=" in str(task) and not isinstance(task, AddressText):
        detail = f"{task!r:.80} is not a task ID; use `find` to look up a task by its key"
        raise NotFoundError(404, {"type": "urn:quorate:problem:not_found", "field": "id", "detail": detail})
