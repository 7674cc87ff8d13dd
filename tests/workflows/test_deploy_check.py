"""`quorate task replay` and saved journals, with deploys that edit the source code of an application."""

import asyncio
import importlib
import json
import re
import stat
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from quorate import patterns
from quorate.cli import main
from quorate.cli.common.connection import CliConnection
from quorate.errors import InvalidResponseError
from quorate.scheduling.workflows.messages import Messages
from quorate.testing import Cluster, JournalError, ReplayError, ReplayWarning, replay_journals, save_journal
from quorate.testing.journals import download
from tests.planting import plant

pytestmark = [pytest.mark.exhaustive, pytest.mark.quorate(peers=1)]

DAY = 86_400

SHOP = """
import asyncio, dataclasses, decimal, enum
import quorate

class Color(enum.Enum):
    RED = "red"

@dataclasses.dataclass
class Order:
    item: str
    color: Color

@dataclasses.dataclass
class Quote:
    cents: int
    currency: str

@dataclasses.dataclass
class Label:
    code: int

@dataclasses.dataclass
class Payment:
    paid: int
    payer: str

payment = quorate.Signal("payment", Payment)
rating = quorate.Signal("rating", int)

@quorate.task("shop.price")
def price(item: str) -> Quote:
    return Quote(300, "EUR")

@quorate.task("shop.print_label")
def print_label() -> Label:
    return Label(7)

@quorate.task("shop.remind")
def remind(address: str) -> None:
    pass

@quorate.workflow("shop.sell")
def sell(order: Order) -> int:
    quote = price(order.item)
    paid = payment.get().paid
    label = print_label.submit()
    reminder = quorate.current().submit("shop.remind", address="ada")
    quorate.sleep(86_400)
    return quote.cents + paid + payment.get().paid + label.result().code + rating.get()
"""


class Application:
    """The module `shop`, and the command that checks it against the simulated cluster."""

    def __init__(self, cluster: Cluster, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.cluster, self.directory, self._capsys = cluster, directory, capsys
        self.journals = directory / "journals"
        self.source = ""
        self.modules: set[str] = set()

    def write(self, source: str, module: str = "shop") -> Any:
        self.source = textwrap.dedent(source)
        self.modules.add(module)
        (self.directory / f"{module}.py").write_text(self.source)
        sys.modules.pop(module, None)
        importlib.invalidate_caches()
        return importlib.import_module(module)

    def deploy(self, source: str, module: str = "shop") -> Any:
        self.cluster.deploy(loaded := self.write(source, module))
        return loaded

    def edit(self, *edits: tuple[str, str]) -> ModuleType:
        """Change the local code without deploying it."""
        source = self.source
        for old, new in edits:
            assert old in source
            source = source.replace(old, new)
        module: ModuleType = self.write(source)
        return module

    def replay(self, *options: str | Path) -> tuple[int, str]:
        self._capsys.readouterr()
        code = main(["task", "replay", "shop", *map(str, options)])
        return code, "".join(self._capsys.readouterr())


@pytest.fixture
def app(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Application]:
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(CliConnection, "client", lambda _connection: cluster.connect())
    yield (application := Application(cluster, tmp_path, capsys))
    for module in application.modules:
        del sys.modules[module]


def start_sale(app: Application) -> Any:
    """Start a workflow that sleeps with read and unread signals, read and unread results, and an unfinished child."""
    shop = app.deploy(SHOP)
    app.cluster.pause("handler", "shop.remind")
    handle = app.cluster.submit("shop.sell", order={"item": "tea", "color": "red"})
    for paid in (20, 40):
        handle.signal(shop.payment, shop.Payment(paid, "ada"))
    handle.signal(shop.rating, 5)
    app.cluster.run(60)
    return handle


class Change(NamedTuple):
    edits: list[tuple[str, str]]
    problem: str = ""


CHANGES = {
    "nothing": Change([]),
    "optional field of an argument": Change([("    color: Color", "    color: Color\n    note: str = ''")]),
    "optional field of a result": Change([("    currency: str", "    currency: str\n    tax: int = 0")]),
    "optional field of an unread result": Change([("    code: int", "    code: int\n    size: int = 0")]),
    "optional field of a signal": Change([("    payer: str", "    payer: str\n    note: str = ''")]),
    "optional parameter of the workflow": Change([("order: Order)", "order: Order, rush: bool = False)")]),
    "optional parameter of a finished child": Change([("(item: str)", "(item: str, count: int = 1)")]),
    "optional parameter of an unfinished child": Change([("(address: str)", "(address: str, loud: bool = False)")]),
    "enum member": Change([('RED = "red"', 'RED = "red"\n    BLUE = "blue"')]),
    "wider types": Change([("cents: int", "cents: int | None"), ('"rating", int', '"rating", int | str')]),
    "renamed class": Change([("Quote", "Offer")]),
    "call after the wait": Change([("    return quote.cents", "    price('milk')\n    return quote.cents")]),
    "guarded call": Change([("    quote = ", "    if quorate.patched('milk'):\n        price('milk')\n    quote = ")]),
    "new use of random": Change([("    quote = ", "    quorate.current().random.random()\n    quote = ")]),
    "other argument without a comparison": Change(
        [('"shop.price"', '"shop.price", compare_arguments=False'), ("price(order.item)", "price('milk')")]
    ),
    "call before the wait": Change([("    quote = ", "    price('milk')\n    quote = ")], "shop.price"),
    "removed call": Change([("price(order.item)", "Quote(1, '')")], "shop.price"),
    "other argument": Change([("price(order.item)", "price(order.item.upper())")], "TEA"),
    "required parameter of the workflow": Change([("order: Order)", "order: Order, rush: bool)")], "rush"),
    "removed enum member": Change([('RED = "red"', 'BLUE = "blue"')], "color"),
    "removed field of a result": Change([("    currency: str\n", ""), (', "EUR"', "")], "currency"),
    "required field of a result": Change([("    currency: str", "    currency: str\n    tax: int")], "tax"),
    "required field of an unread result": Change([("    code: int", "    code: int\n    size: int")], "size"),
    "required field of a signal": Change([("    payer: str", "    payer: str\n    note: str")], "note"),
    "removed field of a signal": Change([("    payer: str\n", "")], "payer"),
    "type of a signal that is not reached": Change([('"rating", int', '"rating", str')], "skip the signal rating"),
    "required parameter of an unfinished child": Change([("(address: str)", "(address: str, text: str)")], "text"),
    "removed workflow": Change([("shop.sell", "store.sell")], "no workflow named shop.sell"),
    "removed version": Change([('"shop.sell"', '"shop.sell", version="2"')], "runs on version 1"),
    "workflow becomes a task": Change([("quorate.workflow", "quorate.task")], "plain task"),
}


def is_harmful(cluster: Cluster, shop: ModuleType, handle: Any) -> bool:
    """Deploy the code, and return whether it stops the workflow or its child."""
    cluster._registry.remove("shop.sell")
    cluster.deploy(shop)
    cluster.resume("handler", "shop.remind")
    cluster.run(DAY + 60)
    return any(info.state != "succeeded" for info in [handle.info(), *cluster.tasks(parent=handle.id)])


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_check_reports_exactly_the_harmful_changes(app: Application, change: Change) -> None:
    handle = start_sale(app)
    entries = list(app.cluster.journal(handle.id))
    assert app.replay("--save", app.journals)[0] == 0
    shop = app.edit(*change.edits)
    code, output = app.replay()
    assert (code, output) == app.replay("--from", app.journals)
    assert list(app.cluster.journal(handle.id)) == entries
    if change.problem:
        assert (code, change.problem in output, handle.id in output) == (7, True, True), output
        with pytest.raises(ReplayError, match=rf"(?s)1 of 1 .*{handle.id}\.json: .*{re.escape(change.problem)}"):
            replay_journals(app.journals, shop)
        assert is_harmful(app.cluster, shop, handle)
    else:
        assert (code, output) == (0, "Replayed 1 unfinished workflows, and none diverged.\n")
        assert replay_journals(app.journals, shop) == 1
        assert not is_harmful(app.cluster, shop, handle)
        assert handle.result() == 372


# --- Which workflows are checked ---

SLEEPER = """
    import quorate

    @quorate.workflow("{name}")
    def sleeper() -> None:
        quorate.sleep(86_400)
"""


def test_module_that_lost_its_only_workflow_is_reported(app: Application) -> None:
    handle = app.deploy(SLEEPER.format(name="unrelated")).sleeper.submit()
    app.cluster.run(5)
    app.write("import quorate")
    code, output = app.replay("-o", "json")
    assert code == 7
    assert all(words in output for words in (handle.id, "no workflow named unrelated", "--handler"))


def test_workflows_of_another_application_fail_the_check_unless_it_is_narrowed(app: Application) -> None:
    app.deploy(SLEEPER.format(name="billing.wait"), "billing").sleeper.options(namespace="billing").submit()
    own = app.deploy(SLEEPER.format(name="shop.wait")).sleeper.submit()
    app.cluster.run(5)
    assert "1 of 2 workflows" in app.replay()[1]
    assert "Replayed 2 " in app.replay("billing")[1]
    assert app.replay("--save", app.journals)[0] == 7
    for source in ((), ("--from", app.journals)):
        for narrowing in (("--namespace", "default"), ("--handler", "shop.*"), ("--id", own.id)):
            assert app.replay(*source, *narrowing) == (0, "Replayed 1 unfinished workflows, and none diverged.\n")
    assert app.replay("--from", app.journals, "--handler", "typo.*")[0] == 3


def test_ready_made_workflow_and_the_arguments_of_its_children_are_checked(app: Application) -> None:
    shop = app.deploy(SHOP)
    app.cluster.pause("handler", "shop.remind")
    patterns.worker_pool(["ada", "bob"], worker=shop.remind).submit()
    app.cluster.run(60)
    assert app.replay() == (0, "Replayed 1 unfinished workflows, and none diverged.\n")
    app.edit(("address: str", "address: int"))
    code, output = app.replay()
    assert (code, output.count("would reject its arguments"), "builtin.worker_pool" in output) == (7, 2, True)
    app.edit(("shop.remind", "shop.nudge"))
    code, output = app.replay()
    assert (code, output.count("no task named shop.remind")) == (0, 1)


COUNTER = """
    import quorate

    step = quorate.Signal("step", int)

    @quorate.task("shop.first")
    def first() -> int:
        return 1

    @quorate.workflow("shop.count")
    def count(total: int | str = "none") -> None:
        quorate.restart(step.get())
"""


def test_workflow_that_has_not_started_is_checked(app: Application) -> None:
    shop = app.deploy(COUNTER)
    shop.count.options(delay=DAY).submit("zero").signal(shop.step, 1)
    shop.count.submit(shop.first.options(delay=DAY).submit().output)
    assert "Replayed 2 " in app.replay()[1]
    app.edit(('total: int | str = "none"', "total: int"), ('"step", int', '"step", str'))
    code, output = app.replay()
    assert code == 7
    assert all(words in output for words in ("would reject its arguments", "skip the signal step", "1 of 2"))
    app.edit(("total: int", "total: int, limit: int"))
    assert "2 of 2" in app.replay()[1]


@pytest.mark.parametrize("has_started", [False, True])
def test_workflow_that_has_just_restarted_is_checked(app: Application, has_started: bool) -> None:
    shop = app.deploy(COUNTER)
    (handle := shop.count.submit()).signal(shop.step, 1)
    app.cluster.run(5)
    file = save_journal(app.cluster, handle.id, app.journals)
    if not has_started:
        file.write_text(json.dumps(json.loads(file.read_text()) | {"entries": [], "status": "active"}))
    assert app.replay("--from", file)[0] == 0
    app.edit(("int | str", "str"))
    code, output = app.replay("--from", file)
    assert (code, "total" in output) == (7, True), output


def test_workflow_that_has_not_started_needs_one_version_that_accepts_it(app: Application) -> None:
    app.deploy(COUNTER).count.options(delay=DAY).submit("zero")
    app.write(app.source + "@quorate.workflow('shop.count', version='2')\ndef second(total: int): ...\n")
    code, output = app.replay()
    assert (code, "Warning" in output, "version 2 would reject its arguments" in output) == (0, True, True), output


@pytest.mark.parametrize(
    "statement",
    [
        "quorate.current().submit_detached(mail.options(delay=86_400), 'ada', 1)\n        step.get()",
        "quorate.current().submit_detached('shop.mail', 'ada', 1)\n        step.get()",
        "mail.options(delay=86_400).submit('ada', 1)",
        "mail.submit('ada', first.options(delay=86_400).submit().output).result()",
    ],
    ids=["detached", "detached by name", "outlives its workflow", "waits for a result"],
)
def test_stored_arguments_of_any_unfinished_child_are_checked(app: Application, statement: str) -> None:
    mail = "\n    @quorate.task('shop.mail')\n    def mail(to: str, copies: int) -> None: ...\n"
    shop = app.deploy(COUNTER.replace("quorate.restart(step.get())", statement) + mail)
    app.cluster.pause("handler", "shop.mail")
    shop.count.submit()
    app.cluster.run(60)
    assert app.replay()[0] == 0
    app.edit(("('shop.mail')", "('shop.mail', compare_arguments=False)"), ("to: str", "to: int"))
    if "'shop.mail', 'ada'" not in statement:
        app.edit(("'ada'", "7"))
    code, output = app.replay()
    assert (code, output.count("would reject its arguments"), "got a string" in output) == (7, 1, True), output


# --- Values that the workflow has yet to read ---


@pytest.mark.parametrize(
    ("declaration", "expression"),
    [
        ("import messages", "messages.rating"),
        ("from messages import rating", "rating"),
        ("from messages import Signals", "Signals.rating"),
    ],
)
def test_imported_signal_gives_its_type_to_an_unread_value(app: Application, declaration: str, expression: str) -> None:
    messages = "import quorate\nrating = quorate.Signal('rating', {})\nclass Signals:\n    rating = rating\n"
    source = f"{declaration}\n{textwrap.dedent(SLEEPER.format(name='shop.wait'))}    {expression}.get()\n"
    app.write(messages.format("int"), "messages")
    app.deploy(source).sleeper.submit().signal("rating", 5)
    app.cluster.run(5)
    assert app.replay() == (0, "Replayed 1 unfinished workflows, and none diverged.\n")
    app.write(messages.format("str"), "messages")
    app.write(source)
    assert "would skip the signal rating (entry" in app.replay()[1]


def test_signal_that_the_replay_has_read_takes_precedence_over_others_of_its_name(app: Application) -> None:
    source = """
        import quorate

        unrelated = quorate.Signal("amount", str)

        @quorate.workflow("shop.add")
        async def add() -> None:
            import asyncio
            amount = quorate.Signal("amount", int | None)
            await amount
            await asyncio.sleep(86_400)
            await amount
    """
    handle = app.deploy(source).add.submit()
    app.cluster.run(5)
    for value in ("skipped by the old code", 1, None):
        handle.signal("amount", value)
    app.cluster.run(5)
    assert app.replay() == (0, "Replayed 1 unfinished workflows, and none diverged.\n")
    app.edit(("int | None", "int"))
    code, output = app.replay()
    assert (code, output.count("would skip the signal amount")) == (7, 1), output


def test_signal_that_would_wake_the_workflow_is_checked(app: Application) -> None:
    shop = app.deploy(COUNTER)
    handle = shop.count.submit()
    app.cluster.run(5)
    app.cluster.pause("handler", "shop.count")
    handle.signal(shop.step, 1)
    app.edit(('"step", int', '"step", str'))
    code, output = app.replay()
    assert (code, output.count("would skip the signal step")) == (7, 1), output


def test_unread_signal_with_an_unknown_name_is_a_warning(app: Application) -> None:
    handle = start_sale(app)
    shop = app.edit(('"rating"', '"stars"'))
    code, output = app.replay("--save", app.journals)
    assert (code, f"Warning: shop.sell {handle.id}: it has an unread signal rating" in output) == (0, True), output
    with pytest.warns(ReplayWarning, match="unread signal rating"):
        replay_journals(app.journals, shop)


def test_large_result_that_gains_a_field_can_be_read_twice(app: Application) -> None:
    source = SHOP.replace("    code: int", "    code: int\n    text: str").replace("Label(7)", "Label(7, 'x' * 20_000)")
    shop = app.deploy(source.replace("    reminder = ", "    label.result()\n    reminder = "))
    shop.sell.submit(shop.Order("tea", shop.Color.RED)).signal(shop.payment, shop.Payment(1, "ada"))
    app.cluster.run(60)
    app.edit(("    text: str", "    text: str\n    size: int = 0"))
    assert app.replay() == (0, "Replayed 1 unfinished workflows, and none diverged.\n")


@pytest.mark.parametrize("is_read", [False, True])
def test_recorded_error_keeps_its_attributes_and_needs_its_class(app: Application, is_read: bool) -> None:
    source = f"""
        import decimal
        import quorate

        class DeclinedError(Exception):
            pass

        @quorate.task("shop.charge", retry=quorate.Retry(0))
        def charge() -> None:
            error = DeclinedError()
            error.limits = [1e22, decimal.Decimal("19.90"), 2**70]
            raise error

        @quorate.workflow("shop.pay")
        def pay() -> None:
            handle = charge.submit()
            if {is_read}:
                quorate.current().submit("builtin.echo", repr(handle.exception().limits))
            quorate.sleep(86_400)
            handle.result()
    """
    app.deploy(source).pay.submit()
    app.cluster.run(60)
    assert app.replay("--save", app.journals)[0] == app.replay("--from", app.journals)[0] == 0
    app.edit(("DeclinedError", "RefusedError"))
    code, output = app.replay("--from", app.journals)
    assert (code, "failed with DeclinedError" in output) == (7, True), output


def test_result_of_a_dropped_handle_need_not_convert(app: Application) -> None:
    start_sale(app)
    app.edit(("    code: int", "    code: int\n    size: int"), ("label = ", ""), ("label.result().code", "0"))
    assert app.replay()[0] == 0


@pytest.mark.parametrize(
    ("statement", "problem"),
    [
        ("raise KeyError('new')", "is waiting, but the local code fails with KeyError"),
        ("with quorate.saga():\n        handle.cancel()", "is waiting, but the local code cancels task shop.first"),
    ],
)
def test_change_that_disturbs_a_waiting_workflow_is_reported(app: Application, statement: str, problem: str) -> None:
    body = "handle = first.options(delay=86_400).submit()\n        handle.result()"
    app.deploy(COUNTER.replace("quorate.restart(step.get())", body)).count.submit()
    app.cluster.run(60)
    app.edit(("handle.result()", f"{statement}\n    handle.result()"))
    code, output = app.replay()
    assert (code, problem in output) == (7, True), output


# --- Large values and dependencies ---

SCANNER = """
    import dataclasses, decimal, hashlib
    import quorate

    @dataclasses.dataclass
    class Page:
        number: int

    note = quorate.Signal("note", list[str])

    @quorate.task("shop.cover")
    def cover() -> Page:
        return Page(1)

    @quorate.task("shop.scan")
    def scan(label: str) -> bytes:
        return label.encode() * 10_000

    @quorate.workflow("shop.archive")
    def archive(page, data: bytes, fee: decimal.Decimal) -> bytes:
        context = quorate.current()
        scanned = scan(f"{page.number} {hashlib.sha256(data).hexdigest()} {fee} {len(note.get())}")
        later = scan.submit(f"{len(scanned)} {context.journal_used} {context.uuid()} {context.labels}")
        quorate.sleep(86_400)
        return later.result()
"""


def start_archive(app: Application) -> Any:
    shop = app.deploy(SCANNER)
    archive = shop.archive.options(labels={"team": "red"})
    handle = archive.submit(shop.cover.submit().output, bytes(100_000), shop.decimal.Decimal("19.90"))
    handle.signal(shop.note, ["line"] * 20_000)
    app.cluster.run(60)
    assert "timer" in handle.info().workflow.waiting_for
    return handle


def test_file_is_private_and_has_everything_that_a_replay_needs(app: Application) -> None:
    handle = start_archive(app)
    file = save_journal(app.cluster, handle.id, app.journals)
    assert file.name == f"shop.archive-{handle.id}.json"
    assert [stat.S_IMODE(path.stat().st_mode) for path in (file, file.parent)] == [0o600, 0o700]
    saved = json.loads(file.read_text())
    assert (saved["format"], saved["format_version"], saved["status"]) == ("quorate-journal", 1, "waiting")
    assert len(saved["blobs"]) == 4
    assert replay_journals(file, app.edit()) == 1
    handle.result()
    assert save_journal(app.cluster, handle.id, app.journals) == file
    assert replay_journals(file, app.edit()) == 1


@pytest.mark.parametrize("lost", range(4), ids=["argument", "signal", "result", "unread result"])
def test_lost_blob_is_a_problem_of_its_workflow_only(app: Application, lost: int) -> None:
    handle = start_archive(app)
    blob = list(json.loads(save_journal(app.cluster, handle.id, app.journals).read_text())["blobs"])[lost]
    app.deploy(SLEEPER.format(name="other.wait"), "other").sleeper.submit()
    for host in app.cluster._world.hosts.values():
        host.blobs.flushed[blob] = b"damaged"
    code, output = app.replay("other")
    assert code == 7
    assert all(words in output for words in (handle.id, "no peer has an intact copy", "1 of 2")), output


def test_result_of_a_dependency_that_was_retried_after_the_start_is_omitted(app: Application) -> None:
    source = """
        import quorate

        outcomes = [0]

        @quorate.task("shop.flaky", retry=quorate.Retry(0))
        def flaky() -> int:
            return 1 // outcomes[-1]

        @quorate.workflow("shop.report")
        def report() -> None:
            quorate.current().submit("builtin.echo", len(quorate.current().results))
            quorate.sleep(86_400)
    """
    shop = app.deploy(source)
    dependency = shop.flaky.submit()
    shop.report.options(after=[dependency], on_dependency_failure="run").submit()
    app.cluster.run(60)
    shop.outcomes.append(1)
    app.cluster.retry(dependency.id)
    assert dependency.result() == 1
    assert app.replay() == (0, "Replayed 1 unfinished workflows, and none diverged.\n")


def test_dependency_is_needed_only_until_the_workflow_has_finished(app: Application) -> None:
    shop = app.deploy(COUNTER.replace("quorate.restart(step.get())", "step.get()"))
    handle = shop.count.submit(shop.first.submit().output)
    app.cluster.run(30 * DAY)
    assert app.replay() == (0, "Replayed 1 unfinished workflows, and none diverged.\n")
    handle.signal(shop.step, 1)
    app.cluster.run(120)
    assert "the result of the dependency" in app.replay("--id", handle.id)[1]
    assert app.replay("--finished", "1") == (0, "Replayed 0 unfinished workflows, and none diverged.\n")


# --- Finished workflows ---


def test_latest_finished_runs_are_saved_and_cover_the_whole_function(app: Application) -> None:
    shop = app.deploy(COUNTER.replace("quorate.restart(step.get())", "quorate.sleep(60)\n        first()"))
    ids = []
    for _ in range(3):
        ids.append((handle := shop.count.submit()).id)
        handle.result()
    assert "Replayed 0 unfinished workflows" in app.replay()[1]
    code, output = app.replay("--finished", "2", "--save", app.journals)
    assert (code, "Saved 2 journals" in output, "0 unfinished and 2 finished" in output) == (0, True, True), output
    assert {file.name for file in app.journals.iterdir()} == {f"shop.count-{task}.json" for task in ids[1:]}
    app.edit(("    first()", ""))
    assert "2 of 2 workflows" in app.replay("--from", app.journals)[1]
    assert "1 of 1 workflows" in app.replay("--id", ids[0])[1]


@pytest.mark.parametrize(
    ("old", "new", "code", "message"),
    [
        ("return 1", "return 2", 0, "returns another result"),
        ("return 1", "raise KeyError", 7, "the workflow succeeded, but the local code fails with KeyError"),
        ("raise KeyError", "return 1", 0, "failed with KeyError, but the local code succeeds"),
        ("raise KeyError", "raise OSError", 0, "failed with KeyError, but the local code fails with OSError"),
        ("raise KeyError", "raise  KeyError", 0, ""),
    ],
)
def test_finished_workflow_that_would_end_differently_is_reported(
    app: Application, caplog: pytest.LogCaptureFixture, old: str, new: str, code: int, message: str
) -> None:
    source = f"import quorate\n@quorate.workflow\ndef end():\n    quorate.sleep(60)\n    {old}\n"
    (handle := app.deploy(source).end.submit()).exception()
    app.edit((old, new))
    caplog.clear()
    actual, output = app.replay("--id", handle.id)
    assert (actual, message in output, "Warning" in output) == (code, True, bool(message) and not code), output
    assert not [record for record in caplog.records if record.name == "quorate.worker"]


TALLY = """
import quorate

number = quorate.Signal("number", int)
seen = quorate.Published("seen", list[int])

@quorate.workflow
def tally():
    seen.set([])
    quorate.sleep(60)
    seen.set([number.get() for _ in range(3)])
    quorate.sleep(86_400)
"""


def report_build(app: Application, monkeypatch: pytest.MonkeyPatch, build: str) -> None:
    """Make the simulated peer report a build, as a real one does."""
    replica = app.cluster._world.hosts[app.cluster.leader].live_peer.replica
    monkeypatch.setattr(replica, "settings", replace(replica.settings, build=build))


@pytest.mark.parametrize("elapsed_s", [3_600, 2 * DAY], ids=["waiting", "succeeded"])
def test_published_value_that_a_changed_runtime_computes_differently_is_reported(
    app: Application, monkeypatch: pytest.MonkeyPatch, elapsed_s: int
) -> None:
    handle = app.deploy(TALLY).tally.submit()
    for number in (1, 2, 3):
        handle.signal("number", number)
    app.cluster.run(elapsed_s)
    report_build(app, monkeypatch, "0.0.1+earlier")
    code, output = app.replay("--id", handle.id, "--save", app.journals)
    assert (code, "Warning" in output) == (0, False)
    plant(monkeypatch, Messages.deliver, ".append(", ".appendleft(")
    for options in (("--id", handle.id), ("--from", app.journals)):
        code, output = app.replay(*options)
        assert code == 7
        assert "publishes another value for seen than the workflow did, so Quorate" in output


def test_published_value_that_the_application_changes_is_only_a_warning(app: Application) -> None:
    handle = app.deploy(TALLY).tally.submit()
    app.cluster.run(1)
    app.edit(("seen.set([])", "seen.set([0])"))
    code, output = app.replay("--id", handle.id)
    assert code == 0
    assert "publishes another value for seen" in output


def test_task_without_a_journal_cannot_be_saved(app: Application) -> None:
    shop = app.deploy(COUNTER)
    with pytest.raises(JournalError, match=r"shop\.first is not a workflow"):
        save_journal(app.cluster, shop.first.submit().id, app.journals)
    (handle := shop.count.options(delay=DAY).submit()).cancel()
    with pytest.raises(JournalError, match="no longer retained or it never started"):
        save_journal(app.cluster, handle.id, app.journals)


# --- Files ---

DAMAGE: dict[str, Callable[[dict[str, Any]], object]] = {
    "format": lambda saved: saved.pop("format"),
    "format version 2": lambda saved: saved.update(format_version=2, entries=None),
    "workflow.id": lambda saved: saved["workflow"].update(id="order-1"),
    "entry 1 has the number 2": lambda saved: saved["entries"].pop(1),
    "unknown event 'paused'": lambda saved: saved["entries"][1].update(event="paused"),
    "not a valid `started` entry": lambda saved: [entry.pop("seed", None) for entry in saved["entries"]],
    "checksum": lambda saved: saved["blobs"].update(dict.fromkeys(saved["blobs"], "AAAA")),
    "no `started` entry": lambda saved: saved.update(status="succeeded", entries=[]),
}


def test_error_names_the_bad_file(app: Application) -> None:
    file = save_journal(app.cluster, start_archive(app).id, app.journals)
    content = file.read_text()
    damaged = {"truncated": content[:100]}
    for message, damage in DAMAGE.items():
        damage(saved := json.loads(content))
        damaged[message] = json.dumps(saved)
    for message, text in damaged.items():
        file.write_text(text)
        code, output = app.replay("--from", app.journals)
        assert (code, f"{file} is not a valid saved journal" in output, message in output) == (1, True, True), output


def test_coroutine_can_replay_an_async_workflow(app: Application) -> None:
    shop = app.deploy("import asyncio, quorate\n@quorate.workflow\nasync def nap():\n    await asyncio.sleep(60)\n")
    (handle := shop.nap.submit()).result()
    file = save_journal(app.cluster, handle.id, app.journals)

    async def replay() -> bool:
        loop = asyncio.get_running_loop()
        return replay_journals(file, shop.nap) == 1 and asyncio.get_running_loop() is loop

    assert asyncio.run(replay())


def test_missing_journals_are_an_error(tmp_path: Path) -> None:
    with pytest.raises(JournalError, match="contains no saved journals"):
        replay_journals(tmp_path)
    with pytest.raises(JournalError, match=r"cannot read .*absent\.json"):
        replay_journals(tmp_path / "absent.json")


def test_task_show_names_recorded_values_and_omits_bookkeeping(
    app: Application, capsys: pytest.CaptureFixture[str]
) -> None:
    app.deploy(
        """
        import dataclasses, uuid
        import quorate

        @dataclasses.dataclass
        class Vote:
            by: str
            id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)

        @quorate.step
        def reserve(place: str) -> None: ...

        @quorate.workflow("shop.sell")
        def sell() -> None:
            quorate.current().uuid()
            reserve("north")
            quorate.Signal("vote", Vote).get()
            quorate.Signal("count", int).get()
        """
    )
    handle = app.cluster.submit("shop.sell")
    app.cluster.run(60)
    app.deploy(app.source.replace("north", "south"))
    for name, value in [("vote", {}), ("vote", {"by": "ada"}), ("count", 3)]:
        app.cluster.signal(handle.id, name, value)
    app.cluster.run(3_600)
    app.cluster.ready(handle.id, accept="reserve")
    handle.result()
    capsys.readouterr()
    assert main(["task", "show", handle.id]) == 0
    rows = [line.split()[2:4] for line in capsys.readouterr().out.partition("DETAIL")[2].splitlines()]
    after_signals = rows[rows.index(["signalled", "count"]) + 1 :]
    assert after_signals == [["released", "reserve"], ["signal_skipped", "vote"], ["signal_read", "vote"]]
    assert not any("uuid" in row for row in rows)


def test_workflow_in_a_state_of_a_newer_release_is_not_saved(
    app: Application, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.deploy(
        """
        import quorate

        @quorate.workflow("shop.wait")
        def wait() -> None:
            quorate.Signal("go", bool).get()
        """
    )
    handle = app.cluster.submit("shop.wait")
    app.cluster.run(60)
    monkeypatch.setattr(download, "remove_links", lambda body: body.replace(b'"blocked"', b'"teleported"'))
    with pytest.raises(InvalidResponseError, match=r"teleported.*compatible version"):
        save_journal(app.cluster, handle.id, tmp_path / "journals")
