"""Play the clients of a root workflow: send its requests, and read what has become of its updates.

A next run is held, and has no effects.
"""

import contextlib
import itertools
from collections.abc import Iterator
from typing import Any

import quorate
from quorate.testing import Cluster
from tests.workflows.generated.observation import Difference, Outcome, Prediction
from tests.workflows.generated.program import DAY_HOURS, Message
from tests.workflows.generated.schemas import make_json

REPLY_TIMEOUT_S = 30
RETAINED_HOURS = 6 * DAY_HOURS
"""The cluster keeps an outcome for seven days. A later repetition would be a new update."""
SAMPLE_INTERVAL = 25
"""Of the updates of a backlog, the client repeats every one after this many, and those at which the state changes."""


class Messages:
    def __init__(self, cluster: Cluster, root: str, prediction: Prediction) -> None:
        self.rejected: list[int] = []
        self._cluster = cluster
        self._root = root
        self._prediction = prediction
        self._updates: dict[int, Message] = {}

    def send(self, messages: list[Message]) -> None:
        has_ended = self._cluster.info(self._root).has_ended
        for starts, group in itertools.groupby(messages, lambda message: message.starts and not has_ended):
            if starts:
                self._send_with_start(list(group))
                continue
            for message in group:
                try:
                    self._send(message)
                except quorate.ConflictError:
                    self.rejected.append(message.value)
        self._updates |= {each.value: each for each in messages if each.is_update and each.value not in self.rejected}

    def _send(self, message: Message) -> None:
        if message.kind in ("cancellation", "forced cancellation"):
            self._cluster.task(self._root).cancel(force=message.kind == "forced cancellation")
        elif message.is_update:
            with contextlib.suppress(TimeoutError):
                self._cluster.update(self._root, message.kind, message.value, key=self._key(message), timeout=0)
        else:
            value = make_json(message.value) if message.kind == "payment" else message.value
            self._cluster.signal(self._root, message.kind, value)

    def _send_with_start(self, messages: list[Message]) -> None:
        info = self._cluster.info(self._root)
        start = {"handler": info.handler, "args": info.args, "unique_key": info.unique_key, "held": True}
        requests = []
        for message in messages:
            content = {"update" if message.is_update else "signal": {"name": message.kind, "value": message.value}}
            requests.append(start | content | {"key": self._key(message)})
        self._cluster.submit_many(requests)

    def _key(self, message: Message) -> str:
        return f"{self._root}-{message.value}"

    def check_reply(self, burst: list[Message]) -> Iterator[Difference]:
        """Wait for the answer to the first update of a burst, and read the published values at once."""
        for message in burst:
            replaced = self._prediction.replaced.get(message.value)
            if not replaced or message.value not in self._updates:
                continue
            if self._repeat(message, REPLY_TIMEOUT_S).state == "pending":  # A crash or a deploy may delay it.
                return
            published = self.read_published()
            for name in sorted({name for name, _ in replaced}):
                if (name, repr(value := published.get(name))) in replaced:
                    yield Difference("stale value", f"{name} was {value} after the answer to {message.value}")

    def read_published(self) -> dict[str, Any]:
        return {name: each.value for name, each in self._cluster.read_all(self._root).values.items()}

    def check_updates(self, hour: int, *, is_last: bool) -> Iterator[Difference]:
        """Repeat the updates that have a retained outcome by the end of an hour and, at last, the pending ones."""
        for value in self._sample():
            expected = self._prediction.updates[value]
            is_due = is_last if expected.hour is None else hour - RETAINED_HOURS <= expected.hour <= hour
            if is_due and (actual := self._repeat(self._updates[value], 0))[:2] != expected[:2]:
                yield Difference("update", f"{value}: got {actual[:2]}, expected {expected[:2]}")

    def _sample(self) -> Iterator[int]:
        outcomes = self._prediction.updates
        values = [value for value in self._updates if value in outcomes]
        if len(values) <= SAMPLE_INTERVAL:
            yield from values
            return
        for _, group in itertools.groupby(values, lambda value: (outcomes[value].state, outcomes[value].hour)):
            similar = list(group)
            yield from sorted({*similar[::SAMPLE_INTERVAL], similar[-1]})

    def _repeat(self, message: Message, timeout_s: float) -> Outcome:
        try:
            reply: Any = self._cluster.update(
                self._root, message.kind, message.value, key=self._key(message), timeout=timeout_s
            )
        except TimeoutError:
            return Outcome("pending")
        except quorate.UpdateRejectedError as error:
            return Outcome("rejected", error.message)
        except quorate.UpdateUnansweredError:
            return Outcome("unanswered")
        except quorate.UpdateUnreadError:
            return Outcome("unread")
        return Outcome("replied", reply)

    def check_next_run(self) -> Iterator[Difference]:
        """Compare the number of messages that the next run has, and those that are in its journal already."""
        expected, root = self._prediction.passed_on, self._cluster.info(self._root).workflow
        count, values = 0, []
        if root is not None and root.next_run is not None:
            next_run = self._cluster.info(root.next_run).workflow
            count = next_run.unread_signals if next_run else 0
            values = [entry.value for entry in self._cluster.journal(root.next_run)]
        if count != len(expected) or values != expected[: len(values)]:
            yield Difference("next run", f"got {count} messages that begin with {values}, expected {expected}")
