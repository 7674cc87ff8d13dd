"""Checks that the state machine calls `touch` on a record before changing it.

`touch` preserves the old value for a snapshot in progress, which would otherwise be inconsistent.
"""

from collections.abc import Hashable

import pytest

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import AnyTable, StateTable
from tests.consensus.fsm.fuzzer import Fuzzer
from tests.consensus.fsm.harness import LogHarness, hash_of, hash_of_all

ALWAYS_TOUCHED = "counters"
"""The state machine calls `touch` on this table at the start of every log entry."""


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(6))
def test_touch_is_called_on_every_record_before_it_is_modified(seed: int) -> None:
    fuzzer = Fuzzer(seed, LogHarness())
    changed_before: list[tuple[str, Hashable]] = []
    for table in fuzzer.machine._store.tables.values():
        if table.name != ALWAYS_TOUCHED:
            watch_touches(table, changed_before)
    for _ in range(300):
        assert fuzzer.machine.state_hash  # Rehashing clears the set of touched records.
        fuzzer.step()
    assert not changed_before
    machine = fuzzer.machine
    assert machine.state_hash == hash_of_all(machine._store), "a record changed without touch"


def watch_touches(table: AnyTable, changed_before: list[tuple[str, Hashable]]) -> None:
    original_touch = table.touch

    def touch(key: Hashable) -> None:
        record = table.records.get(key)
        is_first = key not in table.touched
        if is_first and record is not None and hash_of(table, record) != table.hashes.get(key):
            changed_before.append((table.name, key))
        original_touch(key)

    table.touch = touch


def test_every_table_of_the_store_has_a_stored_name() -> None:
    store = Store()
    owners = [store, *[member for member in vars(store).values() if hasattr(member, "__dict__")]]
    tables = {member for owner in owners for member in vars(owner).values() if isinstance(member, StateTable)}
    assert tables == set(store.tables.values()), "list each table once in `Store._list_tables`"
