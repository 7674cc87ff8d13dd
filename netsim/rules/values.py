"""The rules for the key-value store."""

import re
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.fsm.records.kv import KvRecord, ValueKey
from quorate.consensus.fsm.resources import kv
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, ValueEvent
from quorate.netsim.rules.leases import can_acquire, has_ended
from quorate.netsim.rules.model import Model
from quorate.netsim.rules.rule import Contract, Effects, Rejections, Rule, add_rejections, contract
from quorate.scheduling.model.effects import COUNTER_MAX, DeleteValue, IncrementValue, PutValue

NUMBER = re.compile(rb"-?\d{1,%d}" % len(str(COUNTER_MAX)))


class Values(Rule):
    """A batch of writes is atomic, each write has a new version, and an entry lasts until its TTL or its lease ends."""

    guarantee = "guarantees 2 and 5"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._values: dict[ValueKey, KvRecord] = {}
        self._counts = Counter[str]()
        self._size_bytes = 0
        self._expected: list[tuple[ValueKey, KvRecord | None]] = []

    @contract(c.ChangeValue)
    def change(self, command: c.ChangeValue) -> Contract:
        rejections, after = self._plan([command.change], "", command.principal)
        done = yield rejections
        self._expect(after)
        (record,) = after.values()
        expected = [str(record.version) if record else ""]
        expected += [record.value.decode()] if record and isinstance(command.change, IncrementValue) else []
        self.require(done.value == expected, "a write has returned {} instead of {}", done.value, expected)

    @contract(Effects)
    def change_with_result(self, effects: Effects) -> Contract:
        if writes := [op for op in effects.ops if isinstance(op, kv.Change)]:
            rejections, after = self._plan(writes, effects.task.id, effects.task.request.principal)
            yield rejections
            self._expect(after)

    def _plan(
        self, writes: Sequence[kv.Change], task: str, principal: str
    ) -> tuple[Rejections, dict[ValueKey, KvRecord | None]]:
        model, limits, version = self.model, self.model.store.bounds, self.model.store.now.version
        self.require(version >= model.last_version, "the version {} would be reused", version + 1)
        rejections: Rejections = {}
        after: dict[ValueKey, KvRecord | None] = {}
        for write in writes:
            key = write.namespace, write.key
            stored, empty = self._values.get(key), KvRecord(*key, b"0", 0, 0, "", "")
            expect = None if isinstance(write, IncrementValue) else write.expect
            conditions: Rejections = {"version_mismatch": expect not in (None, (stored or empty).version)}
            new = after.get(key, stored) or empty
            if isinstance(write, PutValue):
                conditions["value_too_large"] = len(write.value) > limits.kv_value_bytes
                conditions["no_session.client"] = bool(write.session) and not can_acquire(model, write.session)
                until = write.ttl_ms and model.store.age + write.ttl_ms
                new = replace(new, value=write.value, until=until, session=write.session)
            elif isinstance(write, IncrementValue):
                conditions["not_a_number"] = not NUMBER.fullmatch(new.value)
                number = 0 if conditions["not_a_number"] else int(new.value) + write.delta
                conditions["out_of_range"] = abs(number) > COUNTER_MAX
                new = replace(new, value=b"%d" % number)
            add_rejections(rejections, conditions)
            version += not isinstance(write, DeleteValue)
            new = replace(new, version=version, stamp=model.store.now.stamp, task=task, principal=principal)
            after[key] = None if isinstance(write, DeleteValue) else new
        added, added_bytes = Counter[str](), 0
        for key, record in after.items():
            stored = self._values.get(key)
            added[key[0]] += (record is not None) - (stored is not None)
            added_bytes += (record.size if record else 0) - (stored.size if stored else 0)
        rejections["too_many_values"] = any(
            self._counts[name] + more > limits.kv_keys for name, more in (+added).items()
        )
        rejections["too_many_bytes.kv"] = added_bytes > 0 and self._size_bytes + added_bytes > limits.kv_total_bytes
        return rejections, after

    def _expect(self, after: dict[ValueKey, KvRecord | None]) -> None:
        self._expected = [(key, record) for key, record in after.items() if record or key in self._values]

    def _is_due(self, record: KvRecord) -> bool:
        return 0 < record.until <= self.model.store.age or bool(
            record.session and has_ended(self.model, record.session)
        )

    def on_event(self, event: Event) -> None:
        if not isinstance(event, ValueEvent):
            return
        model, key = self.model, (event.namespace, event.name)
        old, new = self._values.pop(key, None), None
        if event.kind == "expired":
            self.require(old and (self._is_due(old) or model.is_reconciling), "the key {} has expired early", key)
        elif self._expected:
            expected_key, new = self._expected.pop(0)
            payload = new.value if new and len(new.value) <= kv.MAX_EVENT_BYTES else b""
            is_right = (key, event.kind, event.value) == (expected_key, "put" if new else "deleted", payload)
            self.require(is_right and model.machine.kv.value(*key) == new, "the key {} must be {}", expected_key, new)
        else:
            self.require(model.is_reconciling, "the key {} was {} without a cause", key, event.kind)
            new = model.machine.kv.value(*key)
        for record, sign in ((old, -1), (new, 1)):
            if record is not None:
                self._counts[event.namespace] += sign
                self._size_bytes += sign * record.size
                model.lease_values[record.session] += sign
        if new is not None:
            self._values[key] = replace(new)
            model.last_version = max(model.last_version, new.version)

    def after_step(self) -> None:
        self.require(not self._expected, "the writes {} are missing", self._expected)

    def when_settled(self) -> None:
        if not (self._values and self.is_turn(len(self._values))):
            return
        self.require(self._values == self.model.store.values.records, "a key has changed without an event")
        self.require(not any(map(self._is_due, self._values.values())), "a key has outlived its TTL or its lease")
        namespace, prefix = next(reversed(self._values))
        for after in ("", prefix):
            keys = [key for key in sorted(self._values) if key[0] == namespace and key[1].startswith(prefix)]
            listed = [
                record.address for record in self.model.machine.kv.values(namespace, prefix, after, len(keys) + 1)
            ]
            self.require(listed == keys[bool(after) :], "the listing of keys has {}", listed)
