"""Tests for the demo's simulated payment gateway."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp.test_utils import TestClient, TestServer

from examples.orders.gateway import faults
from examples.orders.gateway import server as gateway_server
from examples.orders.gateway.client import fetch_statement
from examples.orders.gateway.faults import FAULT_RATES, Fault, FaultPlan, plan_fault
from examples.orders.gateway.ledger import Ledger, LedgerLine, LedgerOutcome, TransferKind, read_ledger
from examples.orders.gateway.server import Gateway
from examples.orders.gateway.statement import add, single_transfer

PAYMENT = {"order": "1001", "cents": 2_500}
Post = Callable[..., Awaitable[tuple[int, dict[str, Any]]]]


def scripted(*script: Fault) -> Callable[[int, str, int], FaultPlan]:
    """Return a replacement for `plan_fault` that makes the gateway fail in a fixed sequence.

    For each idempotency key, the first request gets the first of the given faults, the first retry gets the second, and
    so on.
    """

    def plan(_seed: int, _key: str, request_number: int) -> FaultPlan:
        return FaultPlan(script[request_number - 1] if request_number <= len(script) else Fault.NONE, 0.0)

    return plan


@asynccontextmanager
async def gateway_client(path: Path, *, key_check: bool = True) -> AsyncIterator[Post]:
    ledger = Ledger(path)
    async with TestClient(TestServer(Gateway(ledger, seed=1, key_check=key_check).app())) as client:

        async def post(
            body: object = PAYMENT, key: str = "1001", where: str = "/charges"
        ) -> tuple[int, dict[str, Any]]:
            async with client.post(where, json=body, headers={"Idempotency-Key": key}) as response:
                return response.status, await response.json()

        yield post
    ledger.close()


def outcomes(lines: list[LedgerLine]) -> list[LedgerOutcome]:
    return [line.outcome for line in lines]


async def test_duplicate_request_returns_original_receipt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger") as post:
        first, again = await post(), await post()
    assert (first[0], again[0]) == (201, 200)
    assert first[1] == again[1]
    assert outcomes(read_ledger(tmp_path / "ledger")) == [LedgerOutcome.MOVED, LedgerOutcome.REPEATED]


async def test_duplicate_payment_is_charged_again_if_idempotency_keys_are_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger", key_check=False) as post:
        first, again = await post(), await post()
    assert first[1] != again[1]
    assert outcomes(read_ledger(tmp_path / "ledger")) == [LedgerOutcome.MOVED, LedgerOutcome.MOVED]


async def test_idempotency_key_reuse_with_different_request_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger") as post:
        await post()
        assert (await post({"order": "1001", "cents": 1}))[0] == 422
        assert (await post(where="/refunds"))[0] == 422
    assert outcomes(read_ledger(tmp_path / "ledger")) == [
        LedgerOutcome.MOVED,
        LedgerOutcome.REFUSED,
        LedgerOutcome.REFUSED,
    ]


@pytest.mark.parametrize(("fault", "status"), [(Fault.ERROR, 500), (Fault.BUSY, 503)])
async def test_failed_request_is_recorded_but_not_charged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: Fault, status: int
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted(fault))
    async with gateway_client(tmp_path / "ledger") as post:
        assert (await post())[0] == status
        assert (await post())[0] == 201
    lines = read_ledger(tmp_path / "ledger")
    assert outcomes(lines) == [LedgerOutcome.REFUSED, LedgerOutcome.MOVED]
    assert lines[0].fault is fault


async def test_retry_after_lost_response_returns_original_receipt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted(Fault.LOST_RESPONSE))
    async with gateway_client(tmp_path / "ledger") as post:
        with pytest.raises(aiohttp.ServerDisconnectedError):
            await post()
        status, data = await post()
    first, again = read_ledger(tmp_path / "ledger")
    assert (first.outcome, again.outcome, status) == (LedgerOutcome.MOVED, LedgerOutcome.REPEATED, 200)
    assert data["receipt"] == first.receipt


@pytest.mark.parametrize(
    ("body", "key"),
    [
        ({"order": "1", "cents": 0}, "1"),
        ({"order": "1", "cents": -5}, "1"),
        ({"order": "1", "cents": "5"}, "1"),
        ({"order": "1"}, "1"),
        ({"order": "1", "cents": 5, "colour": "red"}, "1"),
        ({"order": "1", "cents": 5}, ""),
        ([], "1"),
    ],
)
async def test_invalid_payment_is_rejected_and_not_recorded(tmp_path: Path, body: object, key: str) -> None:
    async with gateway_client(tmp_path / "ledger") as post:
        assert (await post(body, key))[0] == 400
    assert read_ledger(tmp_path / "ledger") == []


def test_creating_a_ledger_fails_if_its_file_already_exists(tmp_path: Path) -> None:
    Ledger(tmp_path / "ledger").close()
    with pytest.raises(FileExistsError):
        Ledger(tmp_path / "ledger")


def test_injected_faults_depend_only_on_seed_and_idempotency_key_and_request_number() -> None:
    plans = [plan_fault(1, f"o-{number}", 1) for number in range(500)]
    assert plans == [plan_fault(1, f"o-{number}", 1) for number in range(500)]
    assert plans != [plan_fault(2, f"o-{number}", 1) for number in range(500)]
    assert plans != [plan_fault(1, f"o-{number}", 2) for number in range(500)]


def test_faults_occur_at_configured_rates() -> None:
    seen = Counter(plan_fault(3, f"o-{number}", 1).fault for number in range(20_000))
    for fault, share in FAULT_RATES.items():
        assert seen[fault] / 20_000 == pytest.approx(share, rel=0.3)


def test_injected_gateway_stall_lasts_longer_than_client_timeout() -> None:
    from examples.orders.gateway.client import TIMEOUT_S

    assert faults.SLOW_S[1] < TIMEOUT_S < faults.STALL_S


async def test_voiding_a_charge_refunds_it_only_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger") as post:
        await post()
        first = await post(key="1001/voids", where="/voids")
        again = await post(key="1001/voids", where="/voids")
    assert (first[0], again[0], first[1]) == (201, 200, again[1])
    moved = [
        (line.transfer, line.cents) for line in read_ledger(tmp_path / "ledger") if line.outcome is LedgerOutcome.MOVED
    ]
    assert moved == [(TransferKind.CHARGE, 2_500), (TransferKind.REFUND, 2_500)]


async def test_charge_is_rejected_if_the_order_was_already_voided(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger") as post:
        assert (await post(key="1001/voids", where="/voids"))[0] == 201
        assert (await post())[0] == 409
    assert outcomes(read_ledger(tmp_path / "ledger")) == [LedgerOutcome.VOIDED, LedgerOutcome.REFUSED]


async def test_gateway_rejects_and_records_every_request_during_an_outage(tmp_path: Path) -> None:
    async with gateway_client(tmp_path / "ledger") as post:
        status, data = await post(where="/outage?seconds=60")
        assert (status, data["ends_ns"] - data["started_ns"]) == (200, 60_000_000_000)
        assert [(await post())[0], (await post(where="/voids"))[0]] == [503, 503]
    assert {line.fault for line in read_ledger(tmp_path / "ledger")} == {Fault.OUTAGE}


@pytest.mark.parametrize("query", ["", "?seconds=soon", "?seconds=-1", "?seconds=nan", "?seconds=9999"])
async def test_outage_requires_valid_duration(tmp_path: Path, query: str) -> None:
    async with gateway_client(tmp_path / "ledger") as post:
        status, data = await post(where=f"/outage{query}")
    assert status == 400
    assert "seconds" in data["detail"]


async def test_account_statement_fetched_in_parts_has_same_totals_as_the_gateway_ledger(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted(Fault.BUSY))
    ledger = Ledger(tmp_path / "ledger")
    server = TestServer(Gateway(ledger, seed=1, key_check=True).app())
    async with TestClient(server) as client:
        for number in range(30):
            for where in ("/charges", "/charges", "/charges", *(["/voids", "/voids"] if number % 3 else [])):
                body = {"order": str(number), "cents": 100 + number}
                await client.post(where, json=body, headers={"Idempotency-Key": f"{number}{where}"})
        address = f"127.0.0.1:{server.port}"
        parts = [await asyncio.to_thread(fetch_statement, address, part, 7) for part in range(7)]
    ledger.close()
    lines = read_ledger(tmp_path / "ledger")
    moved = add(
        single_transfer(line.transfer.value, line.cents) for line in lines if line.outcome is LedgerOutcome.MOVED
    )
    assert add(parts) == moved
    assert (moved["charges"], moved["refunds"]) == (30, 20)
    assert sum(part["charges"] > 0 for part in parts) > 1
