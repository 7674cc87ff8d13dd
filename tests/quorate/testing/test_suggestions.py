"""The advice in the errors for misspelled names and for workflows that read the clock."""

import contextlib
import time
import uuid
from datetime import UTC, datetime
from random import randint

import pytest

import quorate
from quorate.node.workflows.nondeterminism import describe_changing_call
from quorate.testing import Cluster


@quorate.task("shop.reserve")
def reserve(item: str, quantity: int, note: str = "") -> None: ...


@pytest.mark.parametrize("name", ["shop.resreve", "reserve", "shop.tasks.reserve"])
def test_misspelled_handler_gets_a_suggestion(cluster: Cluster, name: str) -> None:
    cluster.register(reserve)
    with pytest.raises(quorate.RequestRejectedError, match=r"did you mean 'shop\.reserve'"):
        cluster.submit(name)


def test_unrelated_handler_gets_advice_but_no_suggestion(cluster: Cluster) -> None:
    cluster.register(reserve)
    with pytest.raises(quorate.RequestRejectedError, match=r"'mail\.send'; add its module"):
        cluster.submit("mail.send")


@pytest.mark.parametrize(("keyword", "meant"), [("qty", "quantity"), ("notes", "note")])
def test_misspelled_argument_gets_a_suggestion(cluster: Cluster, keyword: str, meant: str) -> None:
    cluster.register(reserve)
    expected = rf"'{keyword}' \(did you mean '{meant}'\?\)"
    with pytest.raises(quorate.RequestRejectedError, match=expected):
        cluster.submit("shop.reserve", "tea", **{keyword: 3})
    with pytest.raises(TypeError, match=expected):
        reserve.submit("tea", **{keyword: 3})  # type: ignore[arg-type]


def test_divergence_names_the_call_that_reads_the_clock(cluster: Cluster) -> None:
    @quorate.workflow("shop.order")
    def order() -> None:
        reserve("tea", time.time_ns())

    cluster.register(order, reserve)
    handle = order.submit()
    with contextlib.suppress(BaseException):
        cluster.run(60)
    explanation = cluster.why(handle.id).explanation
    assert "the workflow calls `time.time_ns()`" in explanation
    assert "`quorate.current().now()`" in explanation


def test_changing_calls_are_recognized_however_they_are_imported() -> None:
    assert "`datetime.now()`" in describe_changing_call(lambda: [datetime.now(UTC) for _ in "ab"])
    assert "`random.randint()`" in describe_changing_call(lambda: randint(1, 6))
    assert "`uuid.uuid4()`" in describe_changing_call(lambda: str(uuid.uuid4()))
    assert describe_changing_call(lambda: quorate.current().now().time()) == ""


class Unreachable:
    """Stands for a lazy proxy or a class property whose service is down."""

    def __get__(self, instance: object, owner: type) -> None:
        raise ConnectionError

    def __getattribute__(self, name: str) -> None:
        raise ConnectionError


class Services:
    mailer: object = None


GATEWAY: object = None


def test_search_for_changing_calls_evaluates_no_lazy_object(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(globals(), "GATEWAY", Unreachable())
    monkeypatch.setattr(Services, "mailer", Unreachable())
    assert "`time.time()`" in describe_changing_call(lambda: (GATEWAY, Services.mailer, time.time()))
