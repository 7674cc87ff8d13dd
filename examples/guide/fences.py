"""Resources that refuse whoever comes late: `docs/guide/fences.md` explains this program.

python -m examples.guide.fences examples/guide/cluster.yaml a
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


# --- a database -------------------------------------------------------------------------------------------------------
def write_entry(database: sqlite3.Connection, text: str, fence: int | None) -> None:
    """Raises Stale, and then nothing is booked."""
    with database:  # one transaction: the guard first, then whatever it guards
        sql.check_fence(database, "ledger", fence)
        database.execute("INSERT INTO ledger VALUES (?)", (text,))


# --- a service in front of it -----------------------------------------------------------------------------------------
def service(database: sqlite3.Connection) -> Callable[[Environ, Callable[..., Any]], Iterable[bytes]]:
    """A WSGI application; others read their header as `fence_of` wants it, and do the same."""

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


# --- the program ------------------------------------------------------------------------------------------------------
def is_accepted(write: Callable[..., object], *arguments: object) -> bool:
    try:
        write(*arguments)
    except FenceRejectedError:
        return False
    return True


def run(client: quorate.Client, folder: Path) -> dict[str, Any]:
    """What is taken from who holds the lock now, from who held it before, and from somebody who never did."""
    with client.lock("ledger") as grant:
        old = grant.fence
    with client.lock("ledger") as grant:
        new = grant.fence
    report = folder / "report.txt"
    answers: list[str] = []
    with closing(sqlite3.connect(folder / "ledger.db")) as database:
        database.execute(sql.TABLE)
        database.execute("CREATE TABLE ledger (text TEXT)")
        by_database = [is_accepted(write_entry, database, "rent", fence) for fence in (new, old, None)]
        for header in ({"HTTP_QUORATE_FENCE": str(new)}, {"HTTP_QUORATE_FENCE": str(old)}, {}):
            service(database)({"PATH_INFO": "/rent", **header}, lambda status, _: answers.append(status))
    return {
        "database": by_database,
        "file": [is_accepted(files.replace, report, b"all is well", fence) for fence in (new, old, None)],
        "service": answers,
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with (
        quorate.Peer(file, peer_id, []) as peer,
        quorate.Client([peer.url]) as client,
        TemporaryDirectory() as folder,
    ):
        for what, value in run(client, Path(folder)).items():
            print(f"{what}: {value}")


if __name__ == "__main__":
    main()
