"""Tests that the checks of the order-processing workload accept correct records and detect corrupted ones."""

import itertools
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec import structs

from tests.netsim.live.sample_evidence import PEERS, recorded_request
from tests.netsim.orders import checks, ledger
from tests.netsim.orders.evidence import ObservedOutboxEntry, OrderEvidence
from tests.netsim.orders.index import OrderIndex
from tests.netsim.orders.run import plan_partitions
from tests.netsim.orders.samples import (
    valid_evidence,
    with_line,
    with_outbox_entry,
    with_partition_state,
    with_task,
)

Tamper = Callable[[OrderEvidence], OrderEvidence]


def failed_checks(observed: OrderEvidence) -> set[str]:
    return {verdict.check for verdict in checks.run_checks(OrderIndex(observed)) if verdict.violations}


def with_runs(observed: OrderEvidence, *more: ledger.LedgerRun) -> OrderEvidence:
    return structs.replace(observed, ledger=structs.replace(observed.ledger, runs=[*observed.ledger.runs, *more]))


TAMPERED: list[tuple[str, Tamper, set[str]]] = [
    (
        "an outbox entry and its order are lost",
        lambda a: with_task(with_outbox_entry(a, 2, None), "t-o3", None),
        {
            "outbox_entries_become_tasks",
            "each_order_is_charged_once",
            "offline_runs_are_reported",
        },
    ),
    (
        "an outbox entry is never delivered",
        lambda a: with_outbox_entry(a, 1, ObservedOutboxEntry(1, "waiting")),
        {"outbox_entries_become_tasks"},
    ),
    (
        "a valid outbox entry is rejected",
        lambda a: with_outbox_entry(
            a, 2, ObservedOutboxEntry(2, "refused", [], "key_reused: the key belongs to another task")
        ),
        {"outbox_entries_become_tasks"},
    ),
    (
        "two orders are accepted with one key",
        lambda a: with_outbox_entry(a, 3, ObservedOutboxEntry(3, "delivered", ["t-o1"])),
        {"one_order_per_key"},
    ),
    (
        "an order fails",
        lambda a: with_task(a, "t-o1", "failed"),
        {"every_order_succeeds"},
    ),
    (
        "a duplicate charge is not compensated",
        lambda a: with_line(a, "c-1", undone=False),
        {"each_order_is_charged_once", "ledger_matches_order_amounts"},
    ),
    (
        "the committed charge is also compensated",
        lambda a: with_line(a, "t-o2", undone=True),
        {"each_order_is_charged_once", "ledger_matches_order_amounts", "compensations_have_conflicts"},
    ),
    (
        "a stale attempt overwrites the committed charge",
        lambda a: with_line(a, "t-o1", run="b-9"),
        {"ledger_matches_committed_results"},
    ),
    ("a cent is missing", lambda a: with_line(a, "o3", cents=469), {"ledger_matches_order_amounts"}),
    (
        "an offline run is never reported",
        lambda a: with_runs(a, ledger.LedgerRun("c-9", "o1", "c", None)),
        {"offline_runs_are_reported"},
    ),
    (
        "a conflict is not listed",
        lambda a: with_partition_state(a, conflicts=a.partition_state.conflicts[1:]),
        {"partitions_are_reconciled", "offline_runs_are_reported", "compensations_have_conflicts"},
    ),
    (
        "a conflict stays open",
        lambda a: with_partition_state(
            a, conflicts=[structs.replace(item, phase="needs_intervention") for item in a.partition_state.conflicts]
        ),
        {"partitions_are_reconciled"},
    ),
    (
        "a peer has pending uploads",
        lambda a: with_partition_state(a, pending_uploads={"c": 1}),
        {"partitions_are_reconciled"},
    ),
    (
        "a valid order is rejected for key reuse",
        lambda a: structs.replace(
            a,
            evidence=structs.replace(
                a.evidence,
                requests=[*a.evidence.requests, recorded_request(9, "submit", "o3", 90, "refused", status=422)],
            ),
        ),
        {"order_statuses_are_expected"},
    ),
]


def test_every_check_runs_and_passes_on_correct_records_of_shop_orders() -> None:
    verdicts = checks.run_checks(OrderIndex(valid_evidence()))
    assert {verdict.check: verdict.violations for verdict in verdicts if verdict.violations} == {}
    assert all(verdict.examined for verdict in verdicts)


@pytest.mark.parametrize(
    ("tamper", "expected_checks"), [item[1:] for item in TAMPERED], ids=[item[0] for item in TAMPERED]
)
def test_corrupted_order_records_fail_exactly_the_expected_checks(tamper: Tamper, expected_checks: set[str]) -> None:
    assert failed_checks(tamper(valid_evidence())) == expected_checks


def test_every_check_of_shop_orders_is_tested_with_corrupted_records() -> None:
    assert set().union(*(expected_checks for _, _, expected_checks in TAMPERED)) == {
        check.__name__ for check in checks.ORDER_CHECKS
    }


def test_ledger_round_trips_through_sqlite(tmp_path: Path) -> None:
    path = tmp_path / ledger.FILE
    ledger.create(path)
    connection = ledger.connect(path)
    connection.execute("INSERT INTO lines (name, run, order_key, cents) VALUES ('n', 'r', 'o', 5)")
    connection.execute("INSERT INTO runs VALUES ('r', 'o', 'a', NULL, 1)")
    connection.close()
    assert ledger.read(path) == ledger.OrderLedger(
        [ledger.LedgerLine("n", "r", "o", 5, undone=False)], [ledger.LedgerRun("r", "o", "a", None, True)]
    )


@pytest.mark.parametrize("peers", [PEERS, (*PEERS, "d", "e")])
def test_planned_network_partitions_do_not_overlap_and_usually_leave_a_majority(peers: tuple[str, ...]) -> None:
    schedule = plan_partitions(3, peers, 1_000.0, 20.0)
    assert len(schedule) > 30
    assert all(
        later.at > partition.at + 20.0 == partition.at + (partition.for_s or 0.0)
        for partition, later in itertools.pairwise(schedule)
    )
    assert all(set(partition.on) | set(partition.to) == set(peers) for partition in schedule)
    in_two = [partition for partition in schedule if not set(partition.on) & set(partition.to)]
    assert len(schedule) / 2 < len(in_two) < len(schedule)
    assert all(len(partition.to) > len(peers) / 2 for partition in in_two)
