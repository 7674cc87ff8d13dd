"""Account for the usage of delegates, which are agents that a tool runs inside its step with `usage=ctx.usage`.

The body must not see usage before it is recorded, but parallel delegates must see each other's at once, or each would
spend the whole limit. The steps therefore share a *live* copy of the body's usage. A try that ends records all usage
that no other try has recorded, in its result or its error.

Invariants:
- The body's usage changes only by what the journal has, so it is the same in every replay.
- No usage is recorded twice.
"""

import contextlib
import copy
import json
import threading
import weakref
from collections.abc import Iterator
from typing import Any

from pydantic_ai import RunUsage, _usage_reservations
from pydantic_ai.durable_exec import JSON_CODEC

from quorate.context import current
from quorate.node.workers.errors import flatten_group
from quorate.node.workers.workflows.body import Body
from quorate.scheduling.model.journal import Ended
from quorate.scheduling.workflows.replay import Call

_ATTRIBUTE = "_quorate_usage"
"""The attribute in which the error of a try has its usage."""

_ledgers = weakref.WeakValueDictionary[tuple[int, int], "Ledger"]()


def find_ledger(body: Body, usage: Any) -> "Ledger":
    """Return the ledger of a `RunUsage` in a body. It lives as long as a step uses it."""
    return _ledgers.setdefault((id(body), id(usage)), Ledger(usage))


class Ledger:
    """Keeps `live` up to date. The body calls `open` and `close`, and the event loop of the steps calls the rest."""

    def __init__(self, usage: Any) -> None:
        self.live = RunUsage()
        self._usage = usage
        self._accounted = RunUsage()
        """The part of `live` that the body or an ended try has."""
        self._calls: dict[Call, tuple[int, Any]] = {}
        """The unfinished calls, each with the index and usage of the try that has last ended in this process."""
        self._running = 0
        self._reserved = {"requests": 0, "tool_calls": 0}
        """The reservations of the body that have been copied to `live`."""
        self._lock = threading.Lock()

    def open(self, call: Call) -> None:
        with self._lock:
            self._calls[call] = (-1, None)

    def close(self, call: Call, recorded: str) -> None:
        """Add the usage of a call's failed tries to the body's, and the usage that its result has `recorded`."""
        with self._lock:
            del self._calls[call]
            for text in filter(None, [*map(_read_usage, [*call.tries, call.outcome]), recorded]):
                self._usage.incr(_decode(text))

    @contextlib.contextmanager
    def run_try(self) -> Iterator[None]:
        self._update(1)
        try:
            yield
        finally:
            self._update(-1)

    def _update(self, started: int) -> None:
        """Add what the body has counted or reserved since the last update to `live`."""
        with self._lock:
            self._running += started
            known = RunUsage() + copy.copy(self._usage)
            for call, (index, latest) in self._calls.items():
                tries = list(call.tries)
                for text in filter(None, map(_read_usage, tries)):
                    known.incr(_decode(text))
                if index == len(tries):
                    known.incr(latest)
            self.live.incr(known - self._accounted)
            self._accounted = known
            reserved = dict.fromkeys(self._reserved, 0)
            if self._running:
                reserved["requests"] = _usage_reservations.reserved_requests(self._usage)
                reserved["tool_calls"] = _usage_reservations.reserved_tool_calls(self._usage)
            _usage_reservations._reserve(self.live, **reserved)
            _usage_reservations._unreserve(self.live, **self._reserved)
            self._reserved = reserved

    def check_request(self, limits: Any) -> None:
        """Check a request of the body against the usage of delegates, which the body's own check cannot see yet."""
        if limits is None or not self._calls:
            return
        # The body has reserved this request too.
        others = max(0, _usage_reservations.reserved_requests(self.live) - 1)
        limits.check_before_request(self.live + RunUsage(requests=others))

    def take(self, call: Call) -> str:
        """Return the usage that an ending try must record, or "" if there is none."""
        with self._lock:
            usage = copy.copy(self.live) - self._accounted
            if call not in self._calls or not (usage.has_values() or usage.unmeasured_requests):
                return ""
            self._accounted.incr(usage)
            self._calls[call] = (len(call.tries), usage)
        return json.dumps(JSON_CODEC.dump(RunUsage, usage))


def take_usage(ledger: Ledger, call: Call) -> str:
    """Return the usage that the ending try must record. It is kept if a timeout replaces the try's own outcome."""
    usage = ledger.take(call)
    current()._timeout_attributes = {_ATTRIBUTE: usage} if usage else None
    return usage


def attach_usage(error: BaseException, usage: str) -> None:
    """Make usage a part of the recorded error. If a group contains `Fail` or `RetryAfter`, that member is recorded."""
    for each in (error, *flatten_group(error)):
        if usage or _ATTRIBUTE in vars(each):
            vars(each)[_ATTRIBUTE] = usage


def _read_usage(ended: Ended | None) -> str:
    if ended is None or ended.error is None or not ended.error.attributes:
        return ""
    return str(json.loads(ended.error.attributes).get(_ATTRIBUTE, ""))


def _decode(text: str) -> Any:
    return JSON_CODEC.load(RunUsage, json.loads(text))
