"""A simulated payment gateway: an HTTP server with reproducible failures and delays.

Invariant: each idempotency key moves money once. A duplicate request gets the original receipt, and reusing a key with
a different body gets 422. Every payment request is written to the ledger before the response is sent. `--no-key-check`
disables deduplication to show that the audit detects double charges.

`POST /charges`, `/refunds` and `/voids` take an `Idempotency-Key` header and a `PaymentRequest`, and return
`{"receipt": ...}`. A void refunds any charge for the order and makes later charges fail with 409. `GET
/statement?part=0&of=16` returns the totals for one shard of the orders. `POST /outage?seconds=6` starts an outage.

Run with `python -m examples.orders.gateway.server --port 8900 --ledger ledger.ndjson`.
"""

import asyncio
import time
from pathlib import Path

import click
import msgspec
from aiohttp import web

from examples.orders.gateway.faults import USUAL_S, Fault, FaultPlan, plan_fault
from examples.orders.gateway.ledger import Ledger, LedgerLine, LedgerOutcome, TransferKind
from examples.orders.gateway.statement import Sales, add, part_of, single_transfer

OUTAGE_MAX_S = 3_600


class PaymentRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    order: str
    cents: int
    previous_id: str = ""


class _Payment(msgspec.Struct, frozen=True):
    transfer: TransferKind
    request: PaymentRequest
    receipt: str


class Gateway:
    """The gateway's request handlers. Idempotency keys are stored in memory."""

    def __init__(self, ledger: Ledger, seed: int, *, key_check: bool) -> None:
        self._ledger = ledger
        self._seed = seed
        self._key_check = key_check
        self._payments: dict[str, _Payment] = {}
        self._request_counts: dict[str, int] = {}
        self._receipts = 0
        self._charged: set[str] = set()
        self._voided: set[str] = set()
        self._transfers: list[tuple[str, Sales]] = []
        self._down_until_ns = 0

    def app(self) -> web.Application:
        app = web.Application(client_max_size=64 * 1024)
        app.router.add_post("/charges", self._charge)
        app.router.add_post("/refunds", self._refund)
        app.router.add_post("/voids", self._void)
        app.router.add_post("/outage", self._outage)
        app.router.add_get("/statement", self._statement)
        app.router.add_get("/livez", self._livez)
        return app

    async def _outage(self, request: web.Request) -> web.Response:
        seconds = request.query.get("seconds", "")
        if not seconds.isdigit() or not 0 < int(seconds) <= OUTAGE_MAX_S:
            return web.json_response(
                {"detail": f"the `seconds` parameter must be a number from 1 to {OUTAGE_MAX_S}"}, status=400
            )
        started_ns = time.monotonic_ns()
        self._down_until_ns = started_ns + int(seconds) * 1_000_000_000
        return web.json_response({"started_ns": started_ns, "ends_ns": self._down_until_ns})

    async def _statement(self, request: web.Request) -> web.Response:
        part, of = int(request.query["part"]), int(request.query["of"])
        return web.json_response(add(sales for order, sales in self._transfers if part_of(order, of) == part))

    async def _livez(self, _: web.Request) -> web.Response:
        return web.Response(text="ok")

    async def _charge(self, request: web.Request) -> web.StreamResponse:
        return await self._serve(request, TransferKind.CHARGE)

    async def _refund(self, request: web.Request) -> web.StreamResponse:
        return await self._serve(request, TransferKind.REFUND)

    async def _void(self, request: web.Request) -> web.StreamResponse:
        return await self._serve(request, TransferKind.REFUND, voids=True)

    async def _serve(self, request: web.Request, transfer: TransferKind, *, voids: bool = False) -> web.StreamResponse:
        key = request.headers.get("Idempotency-Key", "")
        try:
            payment = msgspec.json.decode(await request.read(), type=PaymentRequest)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return web.json_response({"detail": f"invalid payment request: {error}"}, status=400)
        if not key or payment.cents <= 0:
            return web.json_response(
                {"detail": "a payment request needs an Idempotency-Key header and an amount above 0 cents"}, status=400
            )
        plan = self._plan_fault(key)
        # Decide and record without awaiting, so that two requests with the same key cannot both be treated as new.
        line, status = self._decide(transfer, key, payment, plan, voids=voids)
        self._ledger.write(line)
        return await self._respond(request, line, status, plan)

    def _plan_fault(self, key: str) -> FaultPlan:
        if time.monotonic_ns() < self._down_until_ns:
            return FaultPlan(Fault.OUTAGE, USUAL_S[0])
        request_number = self._request_counts[key] = self._request_counts.get(key, 0) + 1
        return plan_fault(self._seed, key, request_number)

    def _decide(
        self, transfer: TransferKind, key: str, payment: PaymentRequest, plan: FaultPlan, *, voids: bool
    ) -> tuple[LedgerLine, int]:
        def line(outcome: LedgerOutcome, receipt: str) -> LedgerLine:
            return LedgerLine(
                time.monotonic_ns(),
                transfer,
                key,
                payment.order,
                payment.cents,
                payment.previous_id,
                outcome,
                plan.fault,
                receipt,
            )

        if plan.fault is Fault.ERROR:
            return line(LedgerOutcome.REFUSED, ""), 500
        if plan.fault in (Fault.BUSY, Fault.OUTAGE):
            return line(LedgerOutcome.REFUSED, ""), 503
        previous = self._payments.get(key) if self._key_check else None
        if previous is not None and (previous.transfer, previous.request) != (transfer, payment):
            return line(LedgerOutcome.REFUSED, ""), 422
        if previous is not None:
            return line(LedgerOutcome.REPEATED, previous.receipt), 200
        if transfer is TransferKind.CHARGE and payment.order in self._voided:
            return line(LedgerOutcome.REFUSED, ""), 409
        self._receipts += 1
        moved = self._payments[key] = _Payment(transfer, payment, f"{transfer}-{self._receipts}")
        if voids:
            self._voided.add(payment.order)
            if payment.order not in self._charged:
                return line(LedgerOutcome.VOIDED, moved.receipt), 201
        if transfer is TransferKind.CHARGE:
            self._charged.add(payment.order)
        self._transfers.append((payment.order, single_transfer(transfer.value, payment.cents)))
        return line(LedgerOutcome.MOVED, moved.receipt), 201

    async def _respond(
        self, request: web.Request, line: LedgerLine, status: int, plan: FaultPlan
    ) -> web.StreamResponse:
        await asyncio.sleep(plan.delay_s)
        if plan.fault is Fault.LOST_RESPONSE and request.transport is not None:
            request.transport.abort()
        if line.outcome is LedgerOutcome.REFUSED:
            return web.json_response({"detail": f"{line.transfer} refused"}, status=status)
        return web.json_response({"receipt": line.receipt}, status=status)


@click.command(help="Serve the demo's payment gateway on 127.0.0.1.")
@click.option("--port", type=click.IntRange(1, 65_535), required=True)
@click.option(
    "--ledger", "path", type=click.Path(path_type=Path, dir_okay=False), required=True, help="Ledger file to create."
)
@click.option("--seed", type=int, default=2011, show_default=True)
@click.option(
    "--no-key-check",
    is_flag=True,
    help="Charge again for every repeated request, as a gateway without idempotency keys would.",
)
def main(port: int, path: Path, seed: int, no_key_check: bool) -> None:
    ledger = Ledger(path)
    try:
        web.run_app(Gateway(ledger, seed, key_check=not no_key_check).app(), host="127.0.0.1", port=port, print=None)
    finally:
        ledger.close()


if __name__ == "__main__":
    main()
