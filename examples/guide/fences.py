"""Protect a database, a file and an HTTP service with fencing tokens.

Run with `python -m examples.guide.fences examples/guide/cluster.yaml a`.
"""

import json
import sqlite3
import sys
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import quorate
from quorate.guards import FenceRejectedError, files, http, sql

Environ = dict[str, Any]


def write_entry(database: sqlite3.Connection, text: str, fence: int | None) -> None:
    """Insert a ledger entry. A stale fencing token raises an error and writes nothing."""
    with database:  # Check the token and write in the same transaction.
        sql.check_fence(database, "ledger", fence)
        database.execute("INSERT INTO ledger VALUES (?)", (text,))


def service(database: sqlite3.Connection) -> Callable[[Environ, Callable[..., Any]], Iterable[bytes]]:
    """Return a WSGI application that checks the `Quorate-Fence` header."""

    def serve(environ: Environ, start_response: Callable[..., Any]) -> Iterable[bytes]:
        try:
            write_entry(database, environ["PATH_INFO"], http.parse_header(environ.get("HTTP_QUORATE_FENCE")))
        except FenceRejectedError as stale:
            status, problem = http.error_response(stale)
            start_response(f"{status} Refused", [("Content-Type", "application/problem+json")])
            return [json.dumps(problem).encode()]
        start_response("201 Created", [])
        return []

    return serve


def is_accepted(write: Callable[..., object], *arguments: object) -> bool:
    try:
        write(*arguments)
    except FenceRejectedError:
        return False
    return True


def run(client: quorate.Client, directory: Path) -> dict[str, Any]:
    """Try to write to a database, a file and an HTTP service with current, stale and missing fencing tokens."""
    with client.lock("ledger") as grant:
        old = grant.fence
    with client.lock("ledger") as grant:
        new = grant.fence
    report = directory / "report.txt"
    statuses: list[str] = []
    with closing(sqlite3.connect(directory / "ledger.db")) as database:
        database.execute(sql.TABLE)
        database.execute("CREATE TABLE ledger (text TEXT)")
        by_database = [is_accepted(write_entry, database, "rent", fence) for fence in (new, old, None)]
        for header in ({"HTTP_QUORATE_FENCE": str(new)}, {"HTTP_QUORATE_FENCE": str(old)}, {}):
            service(database)({"PATH_INFO": "/rent", **header}, lambda status, _: statuses.append(status))
    return {
        "database": by_database,
        "file": [is_accepted(files.replace, report, b"all is well", fence) for fence in (new, old, None)],
        "service": statuses,
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with (
        quorate.Peer(file, peer_id, []) as peer,
        quorate.Client([peer.url]) as client,
        TemporaryDirectory() as directory,
    ):
        for label, value in run(client, Path(directory)).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
