"""Every change of a stored record is announced before it is made; otherwise a snapshot walked meanwhile is damaged."""

from collections.abc import Hashable

import pytest

from quorate.consensus.fsm.store.tables import AnyTable
from tests.consensus.fsm.harness import hash_of, hash_of_all
from tests.consensus.fsm.traffic.generator import Traffic

ALWAYS_TOUCHED = "counters"
"""Announced at the beginning of every entry."""


@pytest.mark.parametrize("seed", range(6))
def test_no_record_has_changed_before_its_change_is_announced(seed: int) -> None:
    """At the first `touch` after the hash was reckoned a record still has the content that was hashed."""
    traffic = Traffic(seed)
    changed_before: list[tuple[str, Hashable]] = []
    for table in traffic.log.machine._store.all():
        if table.name != ALWAYS_TOUCHED:
            watch_touches(table, changed_before)
    for _ in range(300):
        assert traffic.log.machine.state_hash  # reckoned now: nothing is touched when the next entry begins
        traffic.step()
    assert not changed_before
    machine = traffic.log.machine
    assert machine.state_hash == hash_of_all(machine._store), "a change was never announced"


def watch_touches(table: AnyTable, changed_before: list[tuple[str, Hashable]]) -> None:
    announce = table.touch

    def touch(key: Hashable) -> None:
        record = table.records.get(key)
        is_first = key not in table.touched
        if is_first and record is not None and hash_of(table, record) != table.hashes.get(key):
            changed_before.append((table.name, key))
        announce(key)

    table.touch = touch
