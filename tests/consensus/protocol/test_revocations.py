"""Tests for merging the revocation lists of several shards."""

import itertools
from collections.abc import Iterable

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol import revocations
from quorate.consensus.protocol.revocations import (
    Certificate,
    Revocation,
    RevocationChange,
    Revocations,
    is_certificate_revoked,
    supersede,
    with_change,
    with_removal,
)

REVOKED = Revocation("certificate", "a1", "peer/c", 10)
DELETED = replace(REVOKED, deleted_ms=90)
REVOKED_AGAIN = replace(REVOKED, at_ms=20)
CERTIFICATE = Certificate("peer", "c", "a1", issued_ms=5)


def merge(entries: Iterable[Revocation]) -> Revocations:
    merged: Revocations | None = {}
    for entry in entries:
        merged = with_change(merged or {}, RevocationChange((entry,)))
        assert merged is not None
    return merged or {}


@pytest.mark.parametrize(
    ("entries", "winner"), [((REVOKED, DELETED), DELETED), ((REVOKED, DELETED, REVOKED_AGAIN), REVOKED_AGAIN)]
)
def test_deletion_overrides_only_the_revocation_that_it_saw(entries: list[Revocation], winner: Revocation) -> None:
    for order in itertools.permutations(entries):
        merged = merge(order)
        assert list(merged.values()) == [winner]
        assert is_certificate_revoked(merged, CERTIFICATE) == (winner is REVOKED_AGAIN)


def test_revocation_overrides_a_deletion_despite_a_slow_clock() -> None:
    stored = merge([DELETED])
    assert is_certificate_revoked(merge([DELETED, supersede(stored, replace(REVOKED, at_ms=1))]), CERTIFICATE)
    deleted_removal = Revocation("peer", "c", "peer/c", 10, 90)
    after = with_removal(merge([deleted_removal]), "c", 1)
    assert is_certificate_revoked(merge([*after.values(), deleted_removal]), CERTIFICATE)


def test_full_lists_keep_the_same_entries_in_any_order(monkeypatch: pytest.MonkeyPatch) -> None:
    for limit in ("MAX_CREDENTIALS", "MAX_REMOVED_PEERS", "MAX_TOMBSTONES"):
        monkeypatch.setattr(revocations, limit, 1)
    kept = [REVOKED, Revocation("peer", "x", "", 2), Revocation("token", "1", "", 1, 9)]
    evicted = [Revocation("peer", "y", "", 1), Revocation("token", "2", "", 7, 8)]
    for order in itertools.permutations(kept + evicted):
        assert set(merge(order).values()) == set(kept)


@pytest.mark.parametrize("at_ms", [revocations.MAX_TIME_MS - 1, revocations.MAX_TIME_MS])
def test_tombstone_from_the_future_cannot_prevent_a_removal(at_ms: int) -> None:
    forged = Revocation("peer", "c", "peer/c", at_ms, at_ms)
    after = with_removal(merge([forged]), "c", 10)
    assert is_certificate_revoked(merge([*after.values(), forged]), CERTIFICATE)
