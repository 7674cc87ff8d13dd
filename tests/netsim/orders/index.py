"""Group the data collected in the shop orders test by each order's idempotency key, for the checks to use."""

from collections import defaultdict
from functools import cached_property

from quorate.netsim.live.evidence import ObservedTask
from tests.netsim.orders.evidence import ObservedOutboxEntry, OrderEvidence
from tests.netsim.orders.ledger import LedgerLine
from tests.netsim.orders.order import ShopOrder
from tests.netsim.orders.workload import OrderReceipt


class OrderIndex:
    """Cached views of `OrderEvidence` for the checks and the summary."""

    def __init__(self, observed: OrderEvidence) -> None:
        self.observed = observed

    @cached_property
    def tasks(self) -> dict[str, ObservedTask]:
        """The tasks that the first peer reports. A separate check verifies that all peers agree."""
        tasks = next(iter(self.observed.evidence.tasks.values()), {})
        return {task.key: task for task in tasks.values() if task.key}

    @cached_property
    def attempted(self) -> dict[str, set[ShopOrder]]:
        """The orders submitted under each idempotency key. A key that was deliberately reused has two orders."""
        return _by_key(self.observed.tried)

    @cached_property
    def outbox_entries(self) -> list[tuple[OrderReceipt, ObservedOutboxEntry | None]]:
        """The orders that a peer stored in its outbox for later delivery.

        Each client receipt is paired with the outbox entry that the peer reports, or with None if the peer has lost it.
        """
        outboxes = self.observed.partition_state.outboxes
        return [
            (receipt, outboxes[receipt.peer].get(receipt.outbox_entry))
            for receipt in self.observed.receipts
            if receipt.outbox_entry
        ]

    @cached_property
    def accepted(self) -> dict[str, set[ShopOrder]]:
        """The orders that a peer acknowledged to a client and that the cluster did not reject later."""
        rejected = {
            (receipt.peer, receipt.outbox_entry)
            for receipt, entry in self.outbox_entries
            if entry and entry.state == "refused"
        }
        return _by_key(
            {
                receipt.order
                for receipt in self.observed.receipts
                if (receipt.peer, receipt.outbox_entry) not in rejected
            }
        )

    @cached_property
    def valid_amounts(self) -> dict[str, set[int]]:
        """The amounts, in cents, that the ledger may show for each idempotency key.

        Normally this is the amount of the accepted order. If no acceptance reached a client, any order that was
        submitted with the key may have been accepted, so each of their amounts is allowed.
        """
        known = {**{key: self.attempted.get(key, set()) for key in self.tasks}, **self.accepted}
        return {key: {order.cents for order in orders} for key, orders in known.items()}

    @cached_property
    def active_lines(self) -> dict[str, list[LedgerLine]]:
        """The charges in the ledger that have not been reversed, by the order's idempotency key."""
        lines: dict[str, list[LedgerLine]] = defaultdict(list)
        for line in self.observed.ledger.lines:
            if not line.undone:
                lines[line.order_key].append(line)
        return dict(lines)


def run_of(task: ObservedTask) -> str:
    """Return the ID of the handler call that produced the task's result, or "" if there is no result."""
    return _result_field(task, "run")


def line_of(task: ObservedTask) -> str:
    """Return the ID of the handler call that charged the order, as stated in the task's result."""
    return _result_field(task, "line")


def _result_field(task: ObservedTask, name: str) -> str:
    return str(task.result.get(name, "")) if isinstance(task.result, dict) else ""


def _by_key(orders: set[ShopOrder] | frozenset[ShopOrder]) -> dict[str, set[ShopOrder]]:
    found: dict[str, set[ShopOrder]] = defaultdict(set)
    for order in orders:
        found[order.key].add(order)
    return dict(found)
