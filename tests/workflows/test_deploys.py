"""Tests of each row in the reference's table of code changes, with the deploy at every point of a workflow.

The workflows of a test start a few seconds apart, so that one deploy finds one in each step, wait and queue.
"""

import enum
import itertools
import re
import sys
import types
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from quorate.testing import Cluster

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "workflow-deploys.md"
SPACING_S = 10
POINTS = 10
HOUR = 3_600

LIBRARIES = {
    "dataclass": ("@dataclasses.dataclass\nclass {}:", "dataclasses.field(default_factory={})"),
    "attrs": ("@attrs.define\nclass {}:", "attrs.Factory({})"),
    "msgspec": ("class {}(msgspec.Struct):", "msgspec.field(default_factory={})"),
    "pydantic": ("class {}(pydantic.BaseModel):", "pydantic.Field(default_factory={})"),
}

SOURCE = """
import dataclasses, enum, uuid
import attrs, msgspec, pydantic
import quorate

class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"

RECORD(Line)
    color: Color
    cents: int
    note: str = ""

RECORD(Order)
    name: str
    lines: list[Line]

payment = quorate.Update("payment", Order, str)
latest = quorate.Published("latest", Order)

def act(name, **data):
    cluster.effect(name, key=quorate.current().call_id, **data)
    quorate.current().sleep(10)

@quorate.step
def reserve(order: Order, count: int = 1) -> Order:
    act("reserve", order=order.name)
    return order

@quorate.task("deploy.charge")
def charge(order: Order) -> Order:
    act("charge", order=order.name)
    return order

@reserve.compensation
@quorate.step
def release(*args, **kwargs) -> None:
    act("release")

class Declined(Exception):
    is_final = True

@quorate.step
def use_voucher() -> None:
    raise Declined

@quorate.step
def audit() -> None: ...

@quorate.task("deploy.notify")
def notify(address: str) -> None: ...

@quorate.workflow("deploy.sale")
def sale(order: Order, days: int = 3) -> list[float]:
    reference = quorate.current().uuid()
    request = payment.get()
    paid = request.value
    request.reply("thanks")

    @quorate.step
    def send(message: str) -> None:
        act(message, order=order.name, reference=str(reference))

    with quorate.saga():
        try:
            use_voucher()
        except Declined as error:
            declined = error
        reserved = reserve(order)
        send("offer")
        quorate.sleep(10)
        charged = charge.options(delay=10)(reserved)
        latest.set(charged)
        quorate.current().signal(quorate.current().task, "stage", "charged")
        quorate.sleep(20)
        send("confirm")
        quorate.current().submit("deploy.notify", order.name).result()
    return [each.lines[0].cents for each in (order, paid, reserved, charged)] + [days]
"""


class Verdict(enum.StrEnum):
    SAFE = "Safe"
    HELD = "Held"
    PATCHED = "Needs `patched`"


@dataclass
class Change:
    """`edits` replaces parts of the source. For a change that needs `patched`, `guarded` does so with the guard."""

    row: str
    verdict: Verdict
    edits: dict[str, str]
    guarded: dict[str, str] | None = None
    changes_records: bool = False


def change_record(row: str, verdict: Verdict, edits: dict[str, str]) -> Change:
    return Change(row, verdict, edits, changes_records=True)


def guard(row: str, old: str, new: str) -> Change:
    indent = " " * (len(old) - len(old.lstrip()))
    nested = {
        name: "".join(f"    {line}\n" for line in text.splitlines()) for name, text in (("old", old), ("new", new))
    }
    guarded = f"{indent}if quorate.patched('change'):\n{nested['new']}{indent}else:\n{nested['old']}"
    return Change(row, Verdict.PATCHED, {old: new}, {old: guarded})


NOTE = '    note: str = ""\n'
RESERVE = "        reserved = reserve(order)\n"
OFFER = '        send("offer")\n'
REFERENCE = "    reference = quorate.current().uuid()\n"
SIGNAL = '        quorate.current().signal(quorate.current().task, "stage", "charged")\n'
DECLINED = "    is_final = True\n"
SETS_REASON = '    def __init__(self):\n        self.reason = "expired"\n'
READS_REASON = {'        send("confirm")\n': '        declined.reason.upper()\n        send("confirm")\n'}
CHANGES = [
    Change("Change the code inside a step or task", Verdict.SAFE, {"current().sleep(10)": "current().sleep(7)"}),
    Change("Change the options of a call", Verdict.SAFE, {"options(delay=10)": "options(delay=3, priority=5)"}),
    Change(
        "Change code that no workflow has reached", Verdict.SAFE, {"    return [each": "    audit()\n    return [each"}
    ),
    Change(
        "Add or change the `throttle` of a workflow",
        Verdict.SAFE,
        {'workflow("deploy.sale")': 'workflow("deploy.sale", throttle={"running": 1})'},
    ),
    Change("Change the duration of a sleep", Verdict.SAFE, {"quorate.sleep(20)": "quorate.sleep(35)"}),
    change_record("Add a field with a default", Verdict.SAFE, {NOTE: f'{NOTE}    currency: str = "EUR"\n'}),
    change_record(
        "Add a field with a default", Verdict.SAFE, {NOTE: f"{NOTE}    id: uuid.UUID = FACTORY(uuid.uuid4)\n"}
    ),
    change_record("Add a field with a default", Verdict.SAFE, {"list[Line]\n": f"list[Line]\n{NOTE}"}),
    Change(
        "Add a parameter with a default",
        Verdict.SAFE,
        {
            "count: int = 1": "count: int = 1, rush: bool = False",
            "reserve(order)\n": "reserve(order, rush=False)\n",
            "charge(order: Order": "charge(order: Order, fee: int = 0",
            "days: int = 3": "days: int = 3, region: str = 'EU'",
        },
    ),
    Change("Change the default of a parameter or field", Verdict.SAFE, {"days: int = 3": "days: int = 4"}),
    change_record("Change the default of a parameter or field", Verdict.SAFE, {'note: str = ""': 'note: str = "none"'}),
    change_record("Add a member to an enum", Verdict.SAFE, {'    RED = "red"\n': '    NEW = "new"\n    RED = "red"\n'}),
    change_record("Widen a type", Verdict.SAFE, {"cents: int": "cents: float", "note: str": "note: str | None"}),
    change_record("Move or rename a class", Verdict.SAFE, {"Line": "Item", "Color": "Colour"}),
    Change(
        "Use `random` or `uuid()` for the first time",
        Verdict.SAFE,
        {REFERENCE: f"    quorate.current().random.random()\n{REFERENCE}"},
    ),
    Change(
        "Add an attribute with a default to an exception class",
        Verdict.SAFE,
        {DECLINED: f'{DECLINED}    reason = ""\n{SETS_REASON}', **READS_REASON},
    ),
    change_record("Remove or rename a field", Verdict.HELD, {NOTE: ""}),
    change_record("Remove or rename a field", Verdict.HELD, {"note: str": "remark: str"}),
    change_record("Add a field or parameter without a default", Verdict.HELD, {NOTE: f"    tax: int\n{NOTE}"}),
    Change("Add a field or parameter without a default", Verdict.HELD, {"days: int = 3": "days: int"}),
    change_record("Narrow or replace a type", Verdict.HELD, {"cents: int": "cents: str"}),
    change_record("Narrow or replace a type", Verdict.HELD, {'    RED = "red"\n': ""}),
    Change(
        "Remove an annotation that a value needs",
        Verdict.HELD,
        {
            "count: int = 1) -> Order:": "count: int = 1):",
            "return order\n\n@quorate.task": "return msgspec.to_builtins(order)\n\n@quorate.task",
            "reserved = reserve(order)": "reserved = msgspec.convert(reserve(order), Order)",
        },
    ),
    Change(
        "Rename or remove a parameter",
        Verdict.HELD,
        {"charge(order: Order) -> Order:\n": "charge(sold: Order) -> Order:\n    order = sold\n"},
    ),
    Change("Rename or remove an exception class", Verdict.HELD, {"Declined": "Rejected"}),
    Change(
        "Read a new attribute of an exception class", Verdict.HELD, {DECLINED: DECLINED + SETS_REASON, **READS_REASON}
    ),
    Change("Change the types of a task that is called by name", Verdict.HELD, {"address: str": "address: int"}),
    guard("Pass other arguments to a call", RESERVE, "        reserved = reserve(order, 2)\n"),
    guard("Add, remove or reorder calls or waits", RESERVE, f"        audit()\n{RESERVE}"),
    guard("Add, remove or reorder calls or waits", "        quorate.sleep(10)\n", "        pass\n"),
    guard("Add, remove or reorder calls or waits", RESERVE + OFFER, OFFER + RESERVE),
    Change(
        "Rename a step or task", Verdict.PATCHED, {"@quorate.step\ndef reserve": '@quorate.step("hold")\ndef reserve'}
    ),
    Change("Add, remove or replace a compensation", Verdict.SAFE, {"@reserve.compensation": "@charge.compensation"}),
    Change("Change the value of a reply", Verdict.SAFE, {'"thanks"': '"thank you"'}),
    guard("Omit, postpone or reverse the answer to an update", '    request.reply("thanks")\n', "    pass\n"),
    guard("Change the recipient, name or value of a sent signal", SIGNAL, SIGNAL.replace("charged", "paid")),
    guard("Use `random` or `uuid()` more or less often", REFERENCE, f"    quorate.current().uuid()\n{REFERENCE}"),
    Change("Add or remove a call of `Published.set`", Verdict.SAFE, {OFFER: f"        latest.set(reserved)\n{OFFER}"}),
    Change("Add or remove a call of `Published.set`", Verdict.SAFE, {"        latest.set(charged)\n": ""}),
]


def list_cases() -> Iterator[Any]:
    for number, change in enumerate(CHANGES):
        for turn, library in enumerate(LIBRARIES if change.changes_records else ["dataclass"]):
            for crashes in (False, True):
                is_fast = turn == (number % len(LIBRARIES) if change.changes_records else 0) and crashes == number % 2
                name = f"{number}-{change.row.split()[0].lower()}-{library}{'-crash' * crashes}"
                yield pytest.param(change, library, crashes, id=name, marks=() if is_fast else pytest.mark.slow)


class Releases:
    """Deploys variants of `SOURCE`, each as a module of its own."""

    def __init__(self, cluster: Cluster, library: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self._cluster, self._library, self._monkeypatch = cluster, library, monkeypatch
        self._numbers = itertools.count()

    def deploy(self, edits: dict[str, str]) -> Any:
        source = SOURCE
        for old, new in edits.items():
            assert old in source
            source = source.replace(old, new)
        record, factory = LIBRARIES[self._library]
        source = re.sub(r"RECORD\((\w+)\)", lambda found: record.format(found[1]), source)
        source = re.sub(r"FACTORY\(([\w.]+)\)", lambda found: factory.format(found[1]), source)
        module: Any = types.ModuleType(f"release_{next(self._numbers)}")
        module.cluster = self._cluster
        self._monkeypatch.undo()  # Every class moves to another module, and the old module is gone.
        self._monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(compile(source, "shop.py", "exec", dont_inherit=True), vars(module))  # noqa: S102
        self._cluster.deploy(module.sale, module.charge, module.notify)
        return module


def start_at_every_point(cluster: Cluster, shop: Any) -> list[str]:
    tasks = []
    for number in range(POINTS):
        order = shop.Order(name=f"o-{number}", lines=[shop.Line(color=shop.Color.RED, cents=305, note="gift")])
        handle = shop.sale.options(delay=SPACING_S).submit(order)
        with pytest.raises(TimeoutError):
            handle.update(shop.payment, order, timeout=0)
        tasks.append(handle.id)
        cluster.run(SPACING_S if number < POINTS - 1 else SPACING_S / 2)
    return tasks


def settle(cluster: Cluster, tasks: list[str]) -> list[str]:
    """Wait until no workflow can continue, and return the workflows and children that are held."""
    cluster.run(200)  # With a throttle, the last workflow starts only after the others have ended.
    held = [info for info in cluster.tasks() if info.reason == "diverged"]
    unable = {info.id for info in held} | {info.parent for info in held}
    assert {cluster.info(task).state for task in tasks if task not in unable} <= {"succeeded"}
    return [info.id for info in held]


def check_outcomes(cluster: Cluster, tasks: list[str], *, is_exact: bool = True) -> None:
    assert not cluster.effects("release")
    for number, task in enumerate(tasks):
        *amounts, days = cluster.info(task).result
        assert amounts == [305] * 4
        assert days == 3 or number == POINTS - 1  # The last workflow starts after the deploy.
        effects = cluster.effects(order=f"o-{number}")
        assert {effect.name for effect in effects} == {"reserve", "offer", "charge", "confirm"}
        assert len({effect.data["reference"] for effect in effects if "reference" in effect.data}) == 1
        assert not is_exact or len({effect.data["key"] for effect in effects}) == 4


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize(("change", "library", "crashes"), list(list_cases()))
def test_change_has_the_documented_effect_at_every_point(
    change: Change, library: str, crashes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(peers=1) as cluster:
        releases = Releases(cluster, library, monkeypatch)
        tasks = start_at_every_point(cluster, releases.deploy({}))
        if crashes:
            cluster.kill("a", for_s=1)
        releases.deploy(change.edits)
        held = settle(cluster, tasks)
        assert bool(held) == (change.verdict is not Verdict.SAFE)
        releases.deploy({})
        for task in held:
            cluster.ready(task)
        assert not settle(cluster, tasks)
        # A step that was interrupted before it was recorded is another call if the code now calls it differently.
        check_outcomes(cluster, tasks, is_exact=not crashes or change.verdict is Verdict.SAFE)


@pytest.mark.exhaustive
@pytest.mark.parametrize("change", [change for change in CHANGES if change.guarded], ids=lambda change: change.row)
def test_guarded_change_holds_no_workflow(change: Change, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(peers=1) as cluster:
        releases = Releases(cluster, "dataclass", monkeypatch)
        tasks = start_at_every_point(cluster, releases.deploy({}))
        releases.deploy(change.guarded or {})
        assert not settle(cluster, tasks)
        check_outcomes(cluster, tasks)


def test_every_row_of_the_reference_has_a_case() -> None:
    rows = re.findall(rf"^\| ([^|]+) \| ({'|'.join(Verdict)}) \|", PAGE.read_text(), re.MULTILINE)
    assert set(rows) == {(change.row, change.verdict) for change in CHANGES}
