"""Send some of a program's signals as updates, with or without start, and check what becomes of them.

The body reads them as signals, so each one that it reads gets an empty reply. A next run is held, and has no effects.
"""

import contextlib
from collections.abc import Iterator

import quorate
from quorate.testing import Cluster


class Updates:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sent: list[int] = []
        self._with_start: list[int] = []

    def send(self, root: str, value: int, *, may_start: bool) -> None:
        """Send a value of the signal `number`. Raise `ConflictError` if the workflow has ended."""
        info, key = self._cluster.info(root), f"update-{value}"
        if may_start and value % 2 and not info.has_ended:
            request = {"handler": info.handler, "args": info.args, "unique_key": info.unique_key, "held": True}
            self._cluster.submit(request | {"key": key, "update": {"name": "number", "value": value}})
            self._with_start.append(value)
        else:
            with contextlib.suppress(TimeoutError):
                self._cluster.update(root, "number", value, key=key, timeout=0)
        self._sent.append(value)

    def find_problems(self, root: str, unread: list[int]) -> Iterator[str]:
        """Compare the outcomes and the next run with the values that the oracle has left unread."""
        info = self._cluster.info(root)
        for value in self._sent:
            is_pending = value in self._with_start or not info.has_ended
            expected = "replied" if value not in unread else "pending" if is_pending else "unread"
            state = self._repeat(root, value)
            if state != expected:
                yield f"the update {value} is {state}, expected {expected}"
        next_run = info.workflow.next_run if info.workflow else None
        inherited = [entry.value for entry in self._cluster.journal(next_run)] if next_run else []
        if inherited != [value for value in self._with_start if value in unread and info.has_ended]:
            yield f"the next run has {inherited}, but {self._with_start} were sent with start and {unread} are unread"

    def _repeat(self, root: str, value: int) -> str:
        try:
            self._cluster.update(root, "number", value, key=f"update-{value}", timeout=0)
        except TimeoutError:
            return "pending"
        except quorate.UpdateUnansweredError:
            return "unanswered"
        except quorate.UpdateUnreadError:
            return "unread"
        return "replied"
