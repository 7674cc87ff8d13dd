"""The accounts in the order in which checks ask for them: by the number of the order.

Law: derived from `Accounts` alone; nothing is judged here.
"""

from collections import defaultdict
from functools import cached_property

from quorate.netsim.live.checks.evidence import ObservedTask
from quorate.netsim.live.orders.evidence import ObservedOutboxEntry, OrderEvidence
from quorate.netsim.live.orders.ledger import LedgerLine
from quorate.netsim.live.orders.order import ShopOrder
from quorate.netsim.live.orders.workload import OrderReceipt


class OrderIndex:
    def __init__(self, accounts: OrderEvidence) -> None:
        self.observed = accounts

    @cached_property
    def tasks(self) -> dict[str, ObservedTask]:
        """As the first peer tells them; another check sees that all tell the same."""
        told = next(iter(self.observed.evidence.tasks.values()), {})
        return {task.key: task for task in told.values() if task.key}

    @cached_property
    def attempted(self) -> dict[str, set[ShopOrder]]:
        """What anybody has asked for under this number; two, where it was used again by mistake."""
        return _by_key(self.observed.tried)

    @cached_property
    def outbox_entries(self) -> list[tuple[OrderReceipt, ObservedOutboxEntry | None]]:
        """Each receipt of a peer that was cut off, with what its outbox says now; None: nothing."""
        outboxes = self.observed.told.letters
        return [(one, outboxes[one.peer].get(one.letter)) for one in self.observed.receipts if one.letter]

    @cached_property
    def accepted(self) -> dict[str, set[ShopOrder]]:
        """What customers hold a receipt for, but for what was refused afterwards."""
        refused = {
            (one.peer, one.letter) for one, letter in self.outbox_entries if letter and letter.state == "refused"
        }
        return _by_key({one.order for one in self.observed.receipts if (one.peer, one.letter) not in refused})

    @cached_property
    def owed(self) -> dict[str, set[int]]:
        """Cents for each order that was accepted, or that the cluster has though its answer was lost: then any that was
        asked for."""
        known = {**{key: self.attempted.get(key, set()) for key in self.tasks}, **self.accepted}
        return {key: {order.cents for order in orders} for key, orders in known.items()}

    @cached_property
    def active_lines(self) -> dict[str, list[LedgerLine]]:
        """Lines of the book that nobody has undone."""
        lines: dict[str, list[LedgerLine]] = defaultdict(list)
        for line in self.observed.book.lines:
            if not line.undone:
                lines[line.order_key].append(line)
        return dict(lines)


def run_of(task: ObservedTask) -> str:
    """The run whose result it has; "": it has none."""
    return _result_field(task, "run")


def line_of(task: ObservedTask) -> str:
    """The run whose line stands for it in the book, as that result says."""
    return _result_field(task, "line")


def _result_field(task: ObservedTask, name: str) -> str:
    return str(task.result.get(name, "")) if isinstance(task.result, dict) else ""


def _by_key(orders: set[ShopOrder] | frozenset[ShopOrder]) -> dict[str, set[ShopOrder]]:
    found: dict[str, set[ShopOrder]] = defaultdict(set)
    for order in orders:
        found[order.key].add(order)
    return dict(found)
