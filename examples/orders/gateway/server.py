"""The payment gateway: a small HTTP process of its own that fails and stalls on a seed.

Law: one idempotency key moves money once. A repeat gets the first receipt; the same key with other contents is
refused (422). Every request that arrives is in the ledger before it is answered. `--no-key-check` breaks the law on
purpose: then a repeat is charged again.

`POST /charges`, `/refunds` and `/voids`, header `Idempotency-Key`, body `{"order": ..., "cents": ..., "because": ...}`;
201 or 200 with `{"receipt": ...}`. A void gives back whatever was charged for the order, if anything, and later charges
for it are refused (409). `GET /statement?part=0&of=16`: what moved, for one part of the orders.
`POST /outage?seconds=6`: from now on everything is answered with 503, for so long.

`python -m examples.orders.gateway.server --port 8900 --ledger ledger.ndjson --seed 2011`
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
    because: str = ""


class _Payment(msgspec.Struct, frozen=True):
    motion: TransferKind
    request: PaymentRequest
    receipt: str


class Gateway:
    """Answers requests; what moved is remembered by key for the life of the process."""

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
        asked = request.query.get("seconds", "")
        if not asked.isdigit() or not 0 < int(asked) <= OUTAGE_MAX_S:
            return web.json_response({"detail": f"expected `seconds`, from 1 to {OUTAGE_MAX_S}"}, status=400)
        began_ns = time.monotonic_ns()
        self._down_until_ns = began_ns + int(asked) * 1_000_000_000
        return web.json_response({"began_ns": began_ns, "ends_ns": self._down_until_ns})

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

    async def _serve(self, request: web.Request, motion: TransferKind, *, voids: bool = False) -> web.StreamResponse:
        key = request.headers.get("Idempotency-Key", "")
        try:
            asked = msgspec.json.decode(await request.read(), type=PaymentRequest)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return web.json_response({"detail": f"no payment: {error}"}, status=400)
        if not key or asked.cents <= 0:
            return web.json_response({"detail": "expected an Idempotency-Key header and cents above 0"}, status=400)
        what = self._plan_fault(key)
        # Decided and written down before the first await: two requests with one key cannot both find it unknown.
        line, status = self._decide(motion, key, asked, what, voids=voids)
        self._ledger.write(line)
        return await self._respond(request, line, status, what)

    def _plan_fault(self, key: str) -> FaultPlan:
        if time.monotonic_ns() < self._down_until_ns:
            return FaultPlan(Fault.OUTAGE, USUAL_S[0])
        sighting = self._request_counts[key] = self._request_counts.get(key, 0) + 1
        return plan_fault(self._seed, key, sighting)

    def _decide(
        self, motion: TransferKind, key: str, asked: PaymentRequest, what: FaultPlan, *, voids: bool
    ) -> tuple[LedgerLine, int]:
        def line(deed: LedgerOutcome, receipt: str) -> LedgerLine:
            return LedgerLine(
                time.monotonic_ns(), motion, key, asked.order, asked.cents, asked.because, deed, what.fault, receipt
            )

        if what.fault is Fault.ERROR:
            return line(LedgerOutcome.REFUSED, ""), 500
        if what.fault in (Fault.BUSY, Fault.OUTAGE):
            return line(LedgerOutcome.REFUSED, ""), 503
        before = self._payments.get(key) if self._key_check else None
        if before is not None and (before.motion, before.request) != (motion, asked):
            return line(LedgerOutcome.REFUSED, ""), 422
        if before is not None:
            return line(LedgerOutcome.REPEATED, before.receipt), 200
        if motion is TransferKind.CHARGE and asked.order in self._voided:
            return line(LedgerOutcome.REFUSED, ""), 409
        self._receipts += 1
        moved = self._payments[key] = _Payment(motion, asked, f"{motion}-{self._receipts}")
        if voids:
            self._voided.add(asked.order)
            if asked.order not in self._charged:
                return line(LedgerOutcome.VOIDED, moved.receipt), 201
        if motion is TransferKind.CHARGE:
            self._charged.add(asked.order)
        self._transfers.append((asked.order, single_transfer(motion.value, asked.cents)))
        return line(LedgerOutcome.MOVED, moved.receipt), 201

    async def _respond(
        self, request: web.Request, line: LedgerLine, status: int, what: FaultPlan
    ) -> web.StreamResponse:
        await asyncio.sleep(what.delay_s)
        if what.fault is Fault.LOST_ANSWER and request.transport is not None:
            request.transport.abort()
        if line.outcome is LedgerOutcome.REFUSED:
            return web.json_response({"detail": f"{line.motion} refused"}, status=status)
        return web.json_response({"receipt": line.receipt}, status=status)


@click.command(help="Serve the demo's payment gateway on 127.0.0.1.")
@click.option("--port", type=click.IntRange(1, 65_535), required=True)
@click.option("--ledger", "path", type=click.Path(path_type=Path, dir_okay=False), required=True, help="A new file.")
@click.option("--seed", type=int, default=2011, show_default=True)
@click.option(
    "--no-key-check", is_flag=True, help="Charge again on every repeat, as a gateway without idempotency keys would."
)
def main(port: int, path: Path, seed: int, no_key_check: bool) -> None:
    ledger = Ledger(path)
    try:
        web.run_app(Gateway(ledger, seed, key_check=not no_key_check).app(), host="127.0.0.1", port=port, print=None)
    finally:
        ledger.close()


if __name__ == "__main__":
    main()
