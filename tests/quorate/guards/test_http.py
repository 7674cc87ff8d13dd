"""Tests for the HTTP fencing helpers."""

import json
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from wsgiref.util import setup_testing_defaults

import pytest

from quorate.guards import FenceRejectedError, http, sql


@pytest.fixture
def database() -> Iterator[sqlite3.Connection]:
    database = sqlite3.connect(":memory:")
    database.execute(sql.TABLE)
    database.execute("CREATE TABLE ledger (fence INTEGER)")
    yield database
    database.close()


def make_wsgi_app(database: sqlite3.Connection) -> Callable[[dict[str, Any], Callable[..., object]], Iterable[bytes]]:
    def serve(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
        fence = http.parse_header(environ.get("HTTP_QUORATE_FENCE"))
        try:
            with database:
                sql.check_fence(database, "ledger", fence)
                database.execute("INSERT INTO ledger VALUES (?)", (fence,))
        except FenceRejectedError as error:
            status, problem = http.error_response(error)
            start_response(f"{status} Refused", [("Content-Type", "application/problem+json")])
            return [json.dumps(problem).encode()]
        start_response("204 No Content", [])
        return []

    return serve


def test_stale_fencing_token_returns_412_and_missing_fencing_token_returns_428(
    database: sqlite3.Connection,
) -> None:
    serve = make_wsgi_app(database)
    statuses = []
    for value in ("5", "6", "5", None, "six", "6"):
        environ: dict[str, Any] = {} if value is None else {"HTTP_QUORATE_FENCE": value}
        setup_testing_defaults(environ)
        serve(environ, lambda status, _: statuses.append(int(status[:3])))
    assert statuses == [204, 204, 412, 428, 428, 204]
    assert database.execute("SELECT fence FROM ledger").fetchall() == [(5,), (6,), (6,)]


def test_parse_header_accepts_asgi_bytes() -> None:
    scope = {"headers": [(b"host", b"ledger"), (b"quorate-fence", b"12")]}
    assert http.parse_header(dict(scope["headers"]).get(http.HEADER.lower().encode())) == 12


def test_missing_fencing_token_response_names_required_header() -> None:
    status, problem = http.error_response(FenceRejectedError("ledger", None))
    assert (status, problem["status"]) == (428, 428)
    assert "Quorate-Fence: NUMBER" in str(problem["title"])
