"""The gateway misbehaves on a seed, never charges twice for one key, and writes down whatever reached it."""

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


def scripted(*sightings: Fault) -> Callable[[int, str, int], FaultPlan]:
    """The first requests of each key suffer these, in turn; later ones nothing."""

    def told(_seed: int, _key: str, sighting: int) -> FaultPlan:
        return FaultPlan(sightings[sighting - 1] if sighting <= len(sightings) else Fault.NONE, 0.0)

    return told


@asynccontextmanager
async def gateway_client(path: Path, *, key_check: bool = True) -> AsyncIterator[Post]:
    ledger = Ledger(path)
    async with TestClient(TestServer(Gateway(ledger, seed=1, key_check=key_check).app())) as client:

        async def ask(body: object = PAYMENT, key: str = "1001", where: str = "/charges") -> tuple[int, dict[str, Any]]:
            async with client.post(where, json=body, headers={"Idempotency-Key": key}) as answer:
                return answer.status, await answer.json()

        yield ask
    ledger.close()


def outcomes(lines: list[LedgerLine]) -> list[LedgerOutcome]:
    return [line.outcome for line in lines]


async def test_a_repeat_gets_the_first_receipt_and_moves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger") as ask:
        first, again = await ask(), await ask()
    assert (first[0], again[0]) == (201, 200)
    assert first[1] == again[1]
    assert outcomes(read_ledger(tmp_path / "ledger")) == [LedgerOutcome.MOVED, LedgerOutcome.REPEATED]


async def test_without_the_key_check_a_repeat_is_charged_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger", key_check=False) as ask:
        first, again = await ask(), await ask()
    assert first[1] != again[1]
    assert outcomes(read_ledger(tmp_path / "ledger")) == [LedgerOutcome.MOVED, LedgerOutcome.MOVED]


async def test_the_same_key_with_other_contents_is_refused_and_moves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger") as ask:
        await ask()
        assert (await ask({"order": "1001", "cents": 1}))[0] == 422
        assert (await ask(where="/refunds"))[0] == 422
    assert outcomes(read_ledger(tmp_path / "ledger")) == [
        LedgerOutcome.MOVED,
        LedgerOutcome.REFUSED,
        LedgerOutcome.REFUSED,
    ]


@pytest.mark.parametrize(("fault", "status"), [(Fault.ERROR, 500), (Fault.BUSY, 503)])
async def test_a_failure_moves_nothing_and_is_written_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: Fault, status: int
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted(fault))
    async with gateway_client(tmp_path / "ledger") as ask:
        assert (await ask())[0] == status
        assert (await ask())[0] == 201
    lines = read_ledger(tmp_path / "ledger")
    assert outcomes(lines) == [LedgerOutcome.REFUSED, LedgerOutcome.MOVED]
    assert lines[0].fault is fault


async def test_a_lost_answer_has_charged_and_the_repeat_finds_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted(Fault.LOST_ANSWER))
    async with gateway_client(tmp_path / "ledger") as ask:
        with pytest.raises(aiohttp.ServerDisconnectedError):
            await ask()
        status, told = await ask()
    first, again = read_ledger(tmp_path / "ledger")
    assert (first.outcome, again.outcome, status) == (LedgerOutcome.MOVED, LedgerOutcome.REPEATED, 200)
    assert told["receipt"] == first.receipt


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
async def test_what_is_no_payment_is_refused(tmp_path: Path, body: object, key: str) -> None:
    """It never becomes a line: no money was asked to move."""
    async with gateway_client(tmp_path / "ledger") as ask:
        assert (await ask(body, key))[0] == 400
    assert read_ledger(tmp_path / "ledger") == []


def test_a_ledger_is_never_continued(tmp_path: Path) -> None:
    """Another gateway would not know the keys in it."""
    Ledger(tmp_path / "ledger").close()
    with pytest.raises(FileExistsError):
        Ledger(tmp_path / "ledger")


def test_faults_depend_on_seed_key_and_sighting_alone() -> None:
    one = [plan_fault(1, f"o-{number}", 1) for number in range(500)]
    assert one == [plan_fault(1, f"o-{number}", 1) for number in range(500)]
    assert one != [plan_fault(2, f"o-{number}", 1) for number in range(500)]
    assert one != [plan_fault(1, f"o-{number}", 2) for number in range(500)]


def test_faults_come_in_their_shares() -> None:
    seen = Counter(plan_fault(3, f"o-{number}", 1).fault for number in range(20_000))
    for fault, share in FAULT_RATES.items():
        assert seen[fault] / 20_000 == pytest.approx(share, rel=0.3)


def test_a_stall_outlasts_every_callers_patience() -> None:
    """Otherwise it would only be slow."""
    from examples.orders.gateway.client import TIMEOUT_S

    assert faults.SLOW_S[1] < TIMEOUT_S < faults.STALL_S


async def test_a_void_gives_back_what_was_charged_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger") as ask:
        await ask()
        first = await ask(key="1001/voids", where="/voids")
        again = await ask(key="1001/voids", where="/voids")
    assert (first[0], again[0], first[1]) == (201, 200, again[1])
    moved = [
        (line.motion, line.cents) for line in read_ledger(tmp_path / "ledger") if line.outcome is LedgerOutcome.MOVED
    ]
    assert moved == [(TransferKind.CHARGE, 2_500), (TransferKind.REFUND, 2_500)]


async def test_a_void_before_the_charge_keeps_it_from_ever_being_made(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such as one that was still on its way when its caller was given up."""
    monkeypatch.setattr(gateway_server, "plan_fault", scripted())
    async with gateway_client(tmp_path / "ledger") as ask:
        assert (await ask(key="1001/voids", where="/voids"))[0] == 201
        assert (await ask())[0] == 409
    assert outcomes(read_ledger(tmp_path / "ledger")) == [LedgerOutcome.VOIDED, LedgerOutcome.REFUSED]


async def test_in_an_outage_everybody_is_turned_away_and_written_down(tmp_path: Path) -> None:
    """Also whoever has a key that is known."""
    async with gateway_client(tmp_path / "ledger") as ask:
        status, told = await ask(where="/outage?seconds=60")
        assert (status, told["ends_ns"] - told["began_ns"]) == (200, 60_000_000_000)
        assert [(await ask())[0], (await ask(where="/voids"))[0]] == [503, 503]
    assert {line.fault for line in read_ledger(tmp_path / "ledger")} == {Fault.OUTAGE}


@pytest.mark.parametrize("query", ["", "?seconds=soon", "?seconds=-1", "?seconds=nan", "?seconds=9999"])
async def test_an_outage_says_for_how_long(tmp_path: Path, query: str) -> None:
    async with gateway_client(tmp_path / "ledger") as ask:
        status, told = await ask(where=f"/outage{query}")
    assert status == 400
    assert "seconds" in told["detail"]


async def test_the_parts_of_the_statement_are_what_the_ledger_says(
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
    moved = add(single_transfer(line.motion.value, line.cents) for line in lines if line.outcome is LedgerOutcome.MOVED)
    assert add(parts) == moved
    assert (moved["charges"], moved["refunds"]) == (30, 20)
    assert sum(part["charges"] > 0 for part in parts) > 1
