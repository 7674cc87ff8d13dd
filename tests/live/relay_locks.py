"""Runs the statements of relays on a real server: `python -m tests.live.relay_locks FRAMEWORK URL`.

A statement that waits for the open transaction never succeeds, and a deadlock raises an error.
"""

import sys
import threading
import uuid
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from sqlalchemy import Connection, Engine, create_engine

from quorate.client.transactional.relay import IN_RELAY
from quorate.client.transactional.rows import Row
from quorate.client.transactional.table import MAX_ROUND_ROWS, RECEIPT_RETENTION_MS, Claim, Database, SubmissionTable
from quorate.contrib.sqlalchemy.database import EngineDatabase, execute_on
from tests.live.transaction_app import create_tables, define_submissions

RELAYS = 4
ROUNDS = 40


def open_table(framework: str, engine: Engine) -> SubmissionTable:
    database: Database
    if framework == "django":
        from quorate.contrib.django.transactions import DjangoDatabase

        database = DjangoDatabase("default")
    else:
        database = EngineDatabase(engine, define_submissions().table)
    return SubmissionTable(database)


def insert(table: SubmissionTable, connection: Connection, count: int) -> list[str]:
    ids = [f"tx-{uuid.uuid4().hex}" for _ in range(count)]
    for each in ids:
        row = Row(id=each, handler="h", body="{}", size_bytes=2, created_ms=1)
        table.insert(row, partial(execute_on, connection))
    return ids


def claim_due(table: SubmissionTable) -> tuple[Claim, Sequence[str]]:
    claim = Claim(uuid.uuid4().hex[:16], 1, 2)
    due = table.list_due(1)
    return claim, [row.id for row in table.claim(due, claim)] if due else []


def run_every_statement(table: SubmissionTable, engine: Engine, count: int) -> None:
    with engine.begin() as connection:
        ids = insert(table, connection, count)
    claim, claimed = claim_due(table)
    assert claimed == ids
    assert table.find_next_due_ms(1) == claim.until_ms
    table.release(ids, claim)
    claim, claimed = claim_due(table)
    table.record_failure(claimed, claim, "", None, is_in_doubt=False)
    assert table.summarize() == {"rejected": (count, 1)}
    assert table.retry(ids[0])
    assert table.discard(ids[0])
    table.delete(ids)
    table.delete(ids)  # Another relay may have deleted the rows.
    with engine.begin() as connection:
        ids = insert(table, connection, count)
    for each in ids:
        table.keep_receipt(each, "task", 1)
    assert table.delete_expired(1 + RECEIPT_RETENTION_MS)
    assert table.find(ids[0]) is None


def compete(table: SubmissionTable, engine: Engine, barrier: threading.Barrier) -> tuple[list[str], list[str]]:
    """Commit rows and deliver any that are due. Return the IDs of both."""
    IN_RELAY.set(True)
    written: list[str] = []
    delivered: list[str] = []
    barrier.wait()
    for number in range(ROUNDS):
        with engine.begin() as connection:
            written += insert(table, connection, 1 + number % 7)
        claim, claimed = claim_due(table)
        if claimed and number % 3 == 1:
            table.release(claimed, claim)
        elif claimed:
            table.delete(claimed)
            delivered += claimed
    return written, delivered


def main(framework: str, url: str) -> None:
    create_tables(framework, url)
    engine = create_engine(url)
    table = open_table(framework, engine)
    IN_RELAY.set(True)
    with engine.connect() as slow:
        for count in (
            1,
            5,
            MAX_ROUND_ROWS,
        ):  # The server chooses its plan by the share of the rows that a statement selects.
            insert(table, slow, 1)
            run_every_statement(table, engine, count)
        barrier = threading.Barrier(RELAYS)
        with ThreadPoolExecutor(RELAYS) as threads:
            relays = [threads.submit(compete, table, engine, barrier) for _ in range(RELAYS)]
        written = [each for relay in relays for each in relay.result()[0]]
        delivered = [each for relay in relays for each in relay.result()[1]]
        assert sorted([*delivered, *(row.id for row in table.list_undelivered())]) == sorted(written)


if __name__ == "__main__":
    main(*sys.argv[1:])
