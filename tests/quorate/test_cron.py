"""Tests for the `cron` option of `@quorate.task`."""

import re
from datetime import timedelta
from decimal import Decimal
from typing import Any

import msgspec
import pytest

import quorate
from quorate import Cron
from quorate.conversion.references import Output
from quorate.node.handlers.registry import DuplicateHandlerError, HandlerRegistry
from quorate.scheduling.model.declaration import Declaration, declare
from quorate.scheduling.model.schedules import ScheduleDeclaration


def report(shop: str = "all") -> str:
    return shop


def test_options_reach_the_declaration_as_plain_data() -> None:
    weekly = Cron(
        "0  6 * * mon",
        name="weekly",
        zone="Europe/Berlin",
        args=["Berlin"],
        namespace="shop",
        overlap="queue",
        catch_up="all",
        catch_up_window=timedelta(hours=2),
        jitter=1.5,
        deadline_after=timedelta(minutes=1),
    )
    encoded = msgspec.msgpack.encode(declare(quorate.task("shop.report", cron=["@daily", weekly])(report).handler))
    args = b'{"shop":"Berlin"}'
    assert msgspec.msgpack.decode(encoded, type=Declaration).schedules == (
        ScheduleDeclaration("shop.report", "@daily", zone=""),
        ScheduleDeclaration(
            "weekly", "0 6 * * mon", "shop", "Europe/Berlin", args, 1500, "queue", "all", 7_200_000, 60_000
        ),
    )


def test_every_handler_name_gives_a_valid_and_distinct_schedule_name() -> None:
    names = ["a/b", "a:b", "a-b", "_", "__main__.job", "x" * 128, "y" + "x" * 127]
    schedules = [quorate.task(name, cron="@daily")(report).handler.schedules[0] for name in names]
    assert len({schedule.name for schedule in schedules}) == len(names)
    msgspec.msgpack.decode(msgspec.msgpack.encode(schedules), type=list[ScheduleDeclaration])


def invalid(**options: Any) -> Cron:
    return Cron(options.pop("rule", "@daily"), **options)


@pytest.mark.parametrize(
    ("cron", "kind", "message"),
    [
        ("0 9 * *", ValueError, "has 4 fields"),
        ("", ValueError, "has 0 fields"),
        ("0 0 30 2 *", ValueError, "0 0 30 2"),
        (5, TypeError, "got 5, expected a rule"),
        (["@daily", "@hourly"], ValueError, "two schedules are named"),
        (invalid(rule=timedelta(1)), TypeError, "rule is"),
        (invalid(zone="Mars/Olympus"), ValueError, "unknown time zone"),
        (invalid(zone=2), TypeError, "zone is 2"),
        (invalid(name="a/b"), ValueError, "name is 'a/b'"),
        (invalid(namespace=""), ValueError, "namespace is ''"),
        (invalid(overlap="forbid"), ValueError, "overlap is 'forbid'"),
        (invalid(catch_up=True), ValueError, "catch_up is True"),
        (invalid(jitter=-1), ValueError, "jitter is -1"),
        (invalid(jitter=float("nan")), ValueError, "jitter is nan"),
        (invalid(deadline_after="1h"), TypeError, "deadline_after is '1h'"),
        (invalid(rule="every 1s", catch_up="all", catch_up_window=86_400), ValueError, "catch_up_window contains"),
        (invalid(args="Berlin"), TypeError, "args is 'Berlin'"),
        (invalid(args={"town": "Berlin"}), TypeError, "town"),
        (invalid(args=[object()]), TypeError, "object"),
        (invalid(args=["x" * 3_000]), ValueError, "at most 2,048"),
        (invalid(args=[Output("a")]), (TypeError, ValueError), ""),
    ],
)
def test_mistake_fails_at_the_decorator(cron: Any, kind: type[Exception], message: str) -> None:
    with pytest.raises(kind, match=f"cron of handler 'shop.report': .*{re.escape(message)}"):
        quorate.task("shop.report", cron=cron)(report)


def test_handler_with_a_required_parameter_needs_arguments() -> None:
    with pytest.raises(TypeError, match=r"'order'.*args="):
        quorate.task("shop.charge", cron="@daily")(lambda order: order)


def test_arguments_are_converted_and_checked_by_their_annotations() -> None:
    def charge(price: Decimal) -> None: ...

    (schedule,) = quorate.task("h", cron=Cron("@daily", args=[Decimal("9.90")]))(charge).handler.schedules
    assert schedule.args == b'{"price":"9.90"}'
    with pytest.raises(TypeError, match="price"):
        quorate.task("h", cron=Cron("@daily", args=["free"]))(charge)


def test_two_handlers_cannot_declare_the_same_schedule() -> None:
    handlers = [quorate.task(name, cron=Cron("@daily", name="same"))(report) for name in ("one", "two")]
    with pytest.raises(DuplicateHandlerError, match="default/same"):
        HandlerRegistry(handlers)


def test_versions_of_a_handler_share_their_schedules_and_the_oldest_defines_them() -> None:
    old = quorate.task("h", cron="@daily")(report)
    new = quorate.task("h", version="2", cron=["@hourly", Cron("@weekly", name="added")])(report)
    (declaration,) = HandlerRegistry([new, old]).declarations()
    assert {schedule.name: schedule.rule for schedule in declaration.schedules} == {"h": "@daily", "added": "@weekly"}
