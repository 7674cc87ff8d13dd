"""Manual retries of sagas in the styles that other engines teach, on the simulated cluster.

Where a test accepts a rejection or a held workflow as well as the right result, it only rules out a silently wrong one.
"""

from collections.abc import Callable
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

pytestmark = pytest.mark.quorate(peers=1)

MINUTE = 60


class Services:
    """External services that ignore a repeated call ID. `live` maps the ID of each effect to its name and reference."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.live: dict[str, tuple[str, str, str]] = {}
        self.seen: set[str] = set()
        self.down: set[Any] = set()
        self.losing: set[str] = set()
        """The calls in `down` fail before their effect, and these after it."""

    def declare(self, name: str) -> list[Any]:
        """Return a task, and compensations for it that take its arguments and its result."""

        def act(order: str, reference: str = "") -> str:
            if name in self.down or (name, order) in self.down:
                raise ConnectionError(name)
            call = quorate.current().call_id
            if call not in self.seen:
                self.seen.add(call)
                self.live[call] = name, order, reference
            if name in self.losing:
                raise ConnectionError(name)
            return call

        def undo(order: str, reference: str = "") -> None:
            self.live = {call: effect for call, effect in self.live.items() if effect[:2] != (name, order)}

        def undo_result(call: str, order: str, reference: str = "") -> None:
            self.live.pop(call, None)

        tasks = [quorate.task(f"{name}.{f.__name__}")(f) for f in list[Any]([act, undo, undo_result])]
        self.cluster.register(*tasks)
        return tasks

    @staticmethod
    def pair(undone: Any, compensation: Any, *, takes_result: bool = False) -> None:
        """Declare a compensation for a test in another module, which may not do that itself."""
        (undone.compensation_with_result if takes_result else undone.compensation)(compensation)

    def start(self, body: Callable[[str], Any]) -> quorate.Handle[Any]:
        self.cluster.register(workflow := quorate.workflow("order")(body))
        handle = workflow.submit("o-1")
        self.cluster.run(MINUTE)
        return handle

    def retry(self, handle: quorate.Handle[Any], choice: Any = None) -> str:
        """End the outage and retry. Return the workflow's state, or "rejected"."""
        self.cluster.run(MINUTE)
        assert handle.state == "failed"
        self.down, self.losing = set(), set()
        try:
            handle.retry(from_=choice)
        except quorate.ConflictError:
            return "rejected"
        self.cluster.run(15 * MINUTE)
        return handle.state

    def list_effects(self) -> list[str]:
        return sorted(name for name, _, _ in self.live.values())

    def list_stale(self) -> list[str]:
        """List the effects that refer to one that was undone."""
        return [name for name, _, reference in self.live.values() if reference and reference not in self.live]


@pytest.fixture
def services(cluster: Cluster) -> Services:
    return Services(cluster)


def test_confirmation_of_a_refunded_payment_does_not_ship_the_order(services: Services) -> None:
    """A retry would read the webhook of the refunded payment again."""
    paid = quorate.Signal("paid", str)
    open_checkout, refund, _ = services.declare("checkout")
    open_checkout.compensation(refund)
    ship, recall, _ = services.declare("ship")
    ship.compensation(recall)

    def order(number: str) -> None:
        with quorate.saga():
            open_checkout(number)
            payment = paid.get()
            ship(number, payment)

    services.down = {"ship"}
    handle = services.start(order)
    [checkout] = services.live
    handle.signal(paid, checkout)
    services.retry(handle)
    assert services.list_stale() == []


def test_charge_that_nothing_has_undone_keeps_its_id(services: Services) -> None:
    """The compensations take the results. The charge's response is lost, so it has no result and is not refunded."""
    reserve, _, release = services.declare("reserve")
    reserve.compensation_with_result(release)
    charge, _, refund = services.declare("charge")
    charge.compensation_with_result(refund)

    def order(number: str) -> None:
        with quorate.saga():
            reserve(number)
            charge(number)

    services.losing = {"charge"}
    assert services.retry(services.start(order), "failure") == "succeeded"
    assert services.list_effects() == ["charge", "reserve"]


def test_saga_whose_first_call_has_failed_needs_no_choice(services: Services) -> None:
    """The saga shares the order number with an earlier call."""
    validate, _, _ = services.declare("validate")
    reserve, release, _ = services.declare("reserve")
    reserve.compensation(release)

    def order(number: str) -> None:
        validate(number)
        with quorate.saga():
            reserve(number)

    services.down = {"reserve"}
    assert services.retry(services.start(order)) == "succeeded"
    assert services.list_effects() == ["reserve", "validate"]


def test_payment_for_a_released_reservation_is_reported(services: Services) -> None:
    """The only payment refers to the reservation that the saga has released."""
    reserve, release, _ = services.declare("reserve")
    reserve.compensation(release)
    charge, _, _ = services.declare("charge")

    def order(number: str) -> None:
        with quorate.saga():
            charge(number, reserve(number))

    services.losing = {"charge"}
    state = services.retry(services.start(order))
    assert services.list_effects().count("charge") == 1
    assert state in ("rejected", "held") or services.list_stale() == []


def test_chosen_retry_does_not_repeat_an_email_or_a_shipment(services: Services) -> None:
    """Neither call has a compensation, and the shipment's response is lost."""
    charge, refund, _ = services.declare("charge")
    charge.compensation(refund)
    email, _, _ = services.declare("email")
    ship, _, _ = services.declare("ship")

    def order(number: str) -> None:
        with quorate.saga():
            charge(number)
            email(number)
            ship(number)

    services.losing = {"ship"}
    assert services.retry(services.start(order), "failure") == "succeeded"
    assert services.list_effects() == ["charge", "email", "ship"]
