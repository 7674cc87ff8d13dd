"""Tests that a workflow sees the same values after a deploy, a crash or the passage of time, or is held."""

import contextlib
import dataclasses
import uuid
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Annotated, Any

import attrs
import msgspec
import pydantic
import pytest

import quorate
from quorate import patterns
from quorate.node.handlers import builtin_workflows
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

HOUR = 3_600


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(peers=1) as simulated:
        yield simulated


def wait_until_stalled(cluster: Cluster, task: str, reason: str = "diverged") -> str:
    """Return the explanation of a workflow once it cannot continue."""
    cluster.run_until(lambda: (cluster.info(task).state, cluster.info(task).reason) == ("scheduled", reason))
    return cluster.why(task).explanation


# --- Validators


def declare_booking(cluster: Cluster, library: str) -> Any:
    def check(start: datetime) -> datetime:
        if start <= cluster.wall_time:
            raise ValueError("must be in the future")
        return start

    def check_self(self: Any, *_: object) -> Any:
        check(self.start)

    fields = {"__annotations__": {"start": datetime}}
    if library == "dataclass":
        return dataclasses.dataclass(frozen=True)(type("Booking", (), fields | {"__post_init__": check_self}))
    if library == "attrs":
        return attrs.frozen(type("Booking", (), fields | {"start": attrs.field(validator=check_self)}))
    if library == "msgspec":
        return msgspec.defstruct("Booking", [("start", datetime)], namespace={"__post_init__": check_self}, frozen=True)
    return pydantic.create_model("Booking", start=(Annotated[datetime, pydantic.AfterValidator(check)], ...))


@pytest.mark.parametrize("library", ["dataclass", "attrs", "msgspec", "pydantic"])
def test_value_stays_valid_everywhere_after_its_validator_would_reject_it(cluster: Cluster, library: str) -> None:
    kind: Any = declare_booking(cluster, library)
    change = quorate.Signal("change", kind)

    @quorate.step
    def note(booking: kind) -> kind:
        return booking

    @quorate.task("values.echo")
    def echo(booking: kind) -> kind:
        return booking

    echo.compensation(note)

    @quorate.workflow("values.visit")
    def visit(booking: kind, is_restarted: bool = False) -> list[kind]:
        if is_restarted:
            return [booking]
        with quorate.saga():
            changed, noted, unread = change.get(), note(booking), echo.submit(booking)
            quorate.sleep(2 * HOUR)
            assert [changed, noted, unread.result(), note(booking), echo(booking)] == [booking] * 5
        return quorate.restart(booking, True)

    cluster.register(visit, echo)
    booking = kind(start=cluster.wall_time + timedelta(hours=1))
    handle = visit.submit(booking)
    handle.signal(change, booking)
    assert handle.result() == [booking]


def test_validator_still_rejects_new_input(cluster: Cluster) -> None:
    kind: Any = declare_booking(cluster, "pydantic")
    change = quorate.Signal("change", kind)

    def check_positive(cents: int) -> int:
        assert cents > 0
        return cents

    @quorate.step
    def charge(booking: kind, cents: Annotated[int, pydantic.AfterValidator(check_positive)]) -> int:
        return cents

    @quorate.workflow("values.visit")
    def visit(booking: kind) -> list[object]:
        quorate.sleep(2 * HOUR)
        outcomes: list[object] = []
        for cents in (-5, 5):
            try:
                outcomes.append(charge(booking, cents))
            except quorate.ConversionError:
                outcomes.append("rejected")
        with contextlib.suppress(TimeoutError):
            outcomes.append(change.get(timeout=1))
        return outcomes

    cluster.register(visit)
    past = {"start": "2020-01-01T00:00:00Z"}
    with pytest.raises(quorate.TaskFailedError, match="must be in the future"):
        cluster.run("values.visit", booking=past)
    handle = visit.submit(kind(start=cluster.wall_time + timedelta(hours=1)))
    handle.signal(quorate.Signal("change"), past)
    assert handle.result() == ["rejected", 5]


def test_recorded_call_with_a_bare_value_is_not_validated_again(cluster: Cluster) -> None:
    def check(start: datetime) -> datetime:
        assert start > cluster.wall_time
        return start

    @quorate.step
    def book(start: Annotated[datetime, pydantic.AfterValidator(check)]) -> None: ...

    @quorate.workflow("values.visit")
    def visit() -> str:
        start = quorate.current().now() + timedelta(hours=1)
        book(start)
        quorate.sleep(2 * HOUR)
        return "done"

    cluster.register(visit)
    assert visit.submit().result() == "done"


def test_validator_changes_a_value_only_once(cluster: Cluster) -> None:
    class Price(pydantic.BaseModel):
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100)]
        seen: datetime | None = None

        @pydantic.model_validator(mode="after")
        def stamp(self) -> "Price":
            self.seen = cluster.wall_time
            return self

    @quorate.step
    def show(price: Price) -> None:
        cluster.effect("show", **price.model_dump())

    @quorate.workflow("values.sale")
    def sale(price: Price) -> None:
        show(price)
        quorate.sleep(HOUR)
        show(price)

    cluster.register(sale)
    cluster.run("values.sale", price={"cents": 3})
    first, second = [effect.data for effect in cluster.effects("show")]
    assert (first, first["cents"]) == (second, 300)


def test_model_that_cannot_be_serialized_is_still_accepted(cluster: Cluster) -> None:
    class Login(pydantic.BaseModel):
        password: pydantic.SecretStr

    class Session(Login):
        id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)

    @quorate.workflow("values.login")
    def log_in(login: Login | None = None, session: Session | None = None) -> str:
        quorate.sleep(HOUR)
        return "" if login is None else login.password.get_secret_value()

    cluster.register(log_in)
    assert cluster.run("values.login", login={"password": "abc"}) == "abc"
    with pytest.raises(quorate.TaskFailedError, match="differs each time"):
        cluster.run("values.login", session={"password": "abc"})


# --- Generated defaults


@dataclasses.dataclass
class Ticket:
    text: str
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
    reference: uuid.UUID = dataclasses.field(default_factory=lambda: quorate.current().uuid())


opened = quorate.Signal("opened", Ticket)


@pytest.mark.parametrize("size", [1, 100_000])
def test_generated_defaults_survive_a_crash_in_the_first_step(cluster: Cluster, size: int) -> None:
    @quorate.workflow("values.desk")
    def desk(ticket: Ticket) -> None:
        tickets = [ticket, opened.get()]
        own = quorate.current().uuid()

        @quorate.step
        def send() -> None:
            cluster.effect("send", ids=[own, *[(each.id, each.reference) for each in tickets]])

        send()
        quorate.sleep(HOUR)
        send()

    cluster.register(desk)
    cluster.when("send", lambda _: cluster.kill("a", for_s=1))
    handle = cluster.submit("values.desk", ticket={"text": "x" * size})
    handle.signal(quorate.Signal("opened"), {"text": "y" * size})
    handle.result()
    first, *others = [effect.data for effect in cluster.effects("send")]
    assert others == [first, first]


def deploy_poller(cluster: Cluster, kind: Any) -> Any:
    """Deploy a workflow that shows a result whenever it gets a signal."""

    @quorate.step
    def fetch() -> kind:
        return kind(cents=5)

    @quorate.workflow("values.poll")
    def poll() -> None:
        found = fetch()

        @quorate.step
        def show() -> None:
            cluster.effect("show", **vars(found))

        while quorate.Signal("next", bool).get():
            show()

    cluster.deploy(poll)
    return poll


def test_new_field_keeps_its_first_default_across_a_rollback(cluster: Cluster) -> None:
    def generate() -> Any:
        return dataclasses.field(default_factory=uuid.uuid4)

    old = dataclasses.make_dataclass("Price", [("cents", int)])
    new = dataclasses.make_dataclass("Price", [("cents", int), ("id", uuid.UUID, generate())])
    renamed = dataclasses.make_dataclass("Price", [("cents", int), ("key", uuid.UUID, generate())])
    handle = deploy_poller(cluster, old).submit()
    for kind in (old, new, new, old, new, renamed):
        deploy_poller(cluster, kind)
        handle.signal(quorate.Signal("next"), True)
        cluster.run(1)
    shown = [effect.data.get("id") for effect in cluster.effects("show")]
    assert shown == [None, shown[1], shown[1], None, shown[1]]
    assert "the result of step fetch" in wait_until_stalled(cluster, handle.id)


def test_new_field_in_every_result_does_not_use_up_the_journal(cluster: Cluster) -> None:
    def deploy(kind: Any) -> Any:
        @quorate.step
        def fetch() -> kind:
            return kind(cents=5)

        @quorate.workflow("values.many")
        def many() -> float:
            for _ in range(20):
                fetch()
            quorate.sleep(HOUR)
            fetch()
            return quorate.current().journal_used

        cluster.deploy(many)
        return many

    old = dataclasses.make_dataclass("Price", [("cents", int)])
    expected, handle = deploy(old).submit().result(), deploy(old).submit()
    cluster.run(60)
    deploy(dataclasses.make_dataclass("Price", [("cents", int), ("note", str, "")]))
    assert handle.result() == pytest.approx(expected, rel=0.05)


# --- Signals


def deploy_tab(cluster: Cluster, kind: Any) -> Any:
    payment = quorate.Signal("payment", kind)

    @quorate.workflow("values.tab")
    def tab() -> list[Any]:
        return list(iter(payment.get, 0))

    cluster.deploy(tab)
    return tab


def send_payments(cluster: Cluster, task: str, *values: object) -> None:
    for value in values:
        cluster.signal(task, quorate.Signal("payment"), value)
    cluster.run(1)


@pytest.mark.usefixtures("unchecked_signals")
def test_skipped_signal_stays_skipped_when_its_type_becomes_wider(cluster: Cluster) -> None:
    handle = deploy_tab(cluster, int).submit()
    send_payments(cluster, handle.id, 1, "two")
    deploy_tab(cluster, int | str)
    send_payments(cluster, handle.id, "three", 0)
    assert handle.result() == [1, "three"]


def test_signal_that_was_read_is_never_skipped(cluster: Cluster) -> None:
    handle = deploy_tab(cluster, int | str).submit()
    send_payments(cluster, handle.id, 1, "two")
    deploy_tab(cluster, int)
    send_payments(cluster, handle.id, 0)
    assert "the value of the signal payment" in wait_until_stalled(cluster, handle.id)
    deploy_tab(cluster, int | str)
    assert handle.result() == [1, "two"]


def test_new_read_of_a_buffered_signal_does_not_shift_the_later_values(cluster: Cluster) -> None:
    def deploy(skipped: int) -> Any:
        @quorate.workflow("values.tab")
        def tab() -> int:
            quorate.sleep(10)
            *_, cents = [quorate.Signal("payment", int).get() for _ in range(skipped + 1)]
            quorate.sleep(HOUR)
            return cents

        cluster.deploy(tab)
        return tab

    handle = deploy(0).submit()
    send_payments(cluster, handle.id, 305, 5)
    cluster.run(60)
    deploy(1)
    assert "read a further value of the signal payment" in wait_until_stalled(cluster, handle.id)
    deploy(0)
    assert handle.result() == 305


# --- Lost values


@pytest.mark.parametrize("lost", ["argument", "result", "signal", "child"])
def test_lost_value_holds_a_saga_until_a_copy_returns(cluster: Cluster, lost: str) -> None:
    data = {name: "x" * (100_000 if name == lost else 1) for name in ("argument", "result", "signal", "child")}

    @quorate.task("values.measure")
    def measure(text: str) -> int:
        return len(text)

    @quorate.step
    def fetch() -> str:
        return data["result"]

    @fetch.compensation
    @quorate.step
    def undo() -> None:
        cluster.effect("undo")

    @quorate.workflow("values.sale")
    def sale(text: str) -> int:
        with quorate.saga():
            texts = [text, fetch(), quorate.Signal("text", str).get()]
            return measure.options(delay=60)(data["child"]) + sum(map(len, texts))

    cluster.register(sale, measure)
    handle = sale.submit(data["argument"])
    handle.signal(quorate.Signal("text"), data["signal"])
    cluster.run(10)
    files = cluster._world.hosts["a"].blobs.flushed
    intact = dict(files)
    files.update(dict.fromkeys(files, b"damaged"))
    cluster.run(HOUR)
    (held,) = cluster.tasks(state="held", reason="value_lost")
    assert "cannot continue without a large value" in cluster.why(held.id).explanation
    files.update(intact)
    cluster.ready(held.id)
    assert (handle.result(), cluster.effects("undo")) == (100_003, [])


# --- Arguments of calls


def deploy_mailer(cluster: Cluster, subject: str, *, compare: bool = True, cents: int = 5) -> Any:
    @quorate.step(compare_arguments=compare)
    def send(body: str, subject: str) -> str:
        return subject

    @quorate.task("values.charge")
    def charge(cents: int) -> None: ...

    @quorate.workflow("values.mail")
    def mail() -> list[str]:
        charge(cents)
        sent = []
        for number in range(3):
            sent.append(send("x" * 200, f"{subject} {number}"))
            quorate.sleep(HOUR)
        return sent

    cluster.deploy(mail, charge)
    return mail


def test_divergence_names_the_argument_that_differs(cluster: Cluster) -> None:
    handle = deploy_mailer(cluster, "old").submit()
    cluster.run(60)
    deploy_mailer(cluster, "new")
    explanation = wait_until_stalled(cluster, handle.id)
    assert "another value for the argument `subject`" in explanation
    assert 'is now "new 0"' in explanation


def test_divergence_names_the_exception_that_made_a_saga_compensate(cluster: Cluster) -> None:
    def deploy(prices: dict[str, int]) -> Any:
        @quorate.step
        def reserve() -> None: ...

        @reserve.compensation
        @quorate.step
        def release() -> None:
            cluster.effect("release")

        @quorate.workflow("values.sell")
        def sell() -> int:
            with quorate.saga():
                reserve()
                cents = prices["tea"]
                quorate.sleep(HOUR)
            return cents

        cluster.deploy(sell)
        return sell

    handle = deploy({"tea": 3}).submit()
    cluster.run(60)
    deploy({})
    assert "raised KeyError: 'tea', and requested the compensation step release" in wait_until_stalled(
        cluster, handle.id
    )
    assert cluster.effects("release") == []


def test_divergence_marks_arguments_that_it_abbreviates(cluster: Cluster) -> None:
    handle = deploy_mailer(cluster, "old").submit()
    cluster.run(60)
    deploy_mailer(cluster, "new")
    assert "xxx...) at " in wait_until_stalled(cluster, handle.id)


def test_accepting_a_name_that_was_not_called_is_rejected(cluster: Cluster) -> None:
    handle = deploy_mailer(cluster, "old").submit()
    cluster.run(60)
    deploy_mailer(cluster, "new")
    cluster.run(2 * HOUR)
    with pytest.raises(quorate.RequestRejectedError, match=r"'values\.send'; it has recorded send, values\.charge"):
        cluster.ready(handle.id, accept="values.send")
    report = cluster.bulk.ready(accept="timer", handler="values.mail")
    assert (report.done, report.refused, handle.state) == (0, 1, "held")


def test_comparison_is_turned_off_only_for_the_step_that_asks_for_it(cluster: Cluster) -> None:
    handle = deploy_mailer(cluster, "old").submit()
    cluster.run(60)
    deploy_mailer(cluster, "new", compare=False, cents=6)
    assert "the argument `cents` differs" in wait_until_stalled(cluster, handle.id)
    deploy_mailer(cluster, "new", compare=False)
    assert handle.result() == ["old 0", "new 1", "new 2"]


def test_operator_accepts_one_difference_at_a_time(cluster: Cluster) -> None:
    handle = deploy_mailer(cluster, "old").submit()
    cluster.run(60)
    deploy_mailer(cluster, "new", cents=6)
    wait_until_stalled(cluster, handle.id)
    cluster.ready(handle.id, accept="values.charge")
    assert "`subject`" in wait_until_stalled(cluster, handle.id)
    cluster.ready(handle.id, accept="send")
    cluster.run(60)
    assert cluster.info(handle.id).reason != "diverged"
    deploy_mailer(cluster, "newer", cents=6)
    assert "`subject`" in wait_until_stalled(cluster, handle.id)
    deploy_mailer(cluster, "new", cents=6)
    assert handle.result() == ["old 0", "new 1", "new 2"]


def test_operator_accepts_a_difference_for_all_workflows(cluster: Cluster) -> None:
    mail = deploy_mailer(cluster, "old")
    handles, unstarted = [mail.submit() for _ in range(3)], mail.options(held=True).submit()
    cluster.run(60)
    deploy_mailer(cluster, "new")
    cluster.run(2 * HOUR)
    assert cluster.bulk.ready(accept="send", handler="values.mail").done == 3
    assert [handle.result() for handle in handles] == [["old 0", "new 1", "new 2"]] * 3
    assert unstarted.state == "held"


def test_equal_calls_keep_their_order_across_a_new_field(cluster: Cluster) -> None:
    def deploy(kind: Any) -> Any:
        @quorate.step
        def count(price: kind) -> int:
            cluster.effect("count")
            return len(cluster.effects("count"))

        @quorate.workflow("values.count")
        def run() -> list[int]:
            counts = []
            for _ in range(3):
                counts.append(count(kind(5)))
                quorate.sleep(HOUR)
            return counts

        cluster.deploy(run)
        return run

    handle = deploy(dataclasses.make_dataclass("Price", [("cents", int)])).submit()
    cluster.run(60)
    deploy(dataclasses.make_dataclass("Price", [("cents", int), ("note", str, "")]))
    assert handle.result() == [1, 2, 3]


@pytest.mark.parametrize("delay", [quorate.RetryAfter, quorate.Snooze])
def test_child_that_has_run_again_is_not_held_at_once_by_a_later_deploy(cluster: Cluster, delay: Any) -> None:
    def deploy(kind: Any) -> None:
        @quorate.task("values.poll", retry=quorate.Retry(max=10))
        def poll(value: kind) -> None:
            raise delay(HOUR)

        @quorate.workflow("values.watch")
        def watch() -> None:
            poll(5)

        cluster.deploy(poll, watch)

    deploy(int)
    cluster.submit("values.watch")
    cluster.run(1)
    (child,) = cluster.tasks(handler="values.poll")
    for _ in range(2):
        deploy(str)
        cluster.run_until(lambda: cluster.info(child.id).reason == "diverged", 2 * HOUR)
        assert cluster.info(child.id).state == "scheduled"
        deploy(int)
        cluster.run(60)


def test_child_with_an_unsuitable_result_of_another_task_fails(cluster: Cluster) -> None:
    @quorate.task("values.count")
    def count(number: int) -> str:
        return str(number)

    @quorate.workflow("values.chain")
    def chain() -> str:
        text: Any = count.submit(1)
        return count(text)

    cluster.register(count, chain)
    with pytest.raises(quorate.TaskFailedError, match="expected an integer"):
        chain.submit().result()


# --- Random values


def test_retry_forgets_the_random_values_of_the_failure(cluster: Cluster) -> None:
    @quorate.step
    def charge() -> None:
        cluster.effect("charge")
        assert len(cluster.effects("charge")) > 1

    @quorate.workflow("values.sale")
    def sale() -> str:
        try:
            charge()
        except AssertionError as error:
            error.add_note(f"{quorate.current().uuid()} {quorate.current().uuid()}")
            raise
        return str(quorate.current().uuid())

    cluster.register(sale)
    handle = sale.submit()
    assert handle.exception()
    cluster.retry(handle.id)
    assert uuid.UUID(handle.result()).version == 4


# --- Calls without the handler's annotations


def test_call_of_a_ready_made_workflow_survives_compatible_changes(cluster: Cluster) -> None:
    def deploy(kind: Any, retries: int) -> Any:
        @quorate.task("values.echo", retry=quorate.Retry(max=retries))
        def echo(price: kind) -> kind:
            return price

        @quorate.workflow("values.pool")
        def pool() -> list[int]:
            prices = patterns.worker_pool([kind(1), kind(2)], echo)()
            prices += patterns.parallel([echo.request(kind(3))])()
            quorate.sleep(HOUR)
            return [price.cents for price in prices]

        cluster.deploy(pool, echo)
        return pool

    handle = deploy(dataclasses.make_dataclass("Price", [("cents", int)]), 1).submit()
    cluster.run(60)
    deploy(dataclasses.make_dataclass("Price", [("cents", int), ("note", str, "")]), 2)
    assert handle.result() == [1, 2, 3]


def test_child_that_is_called_by_name_is_held_only_if_its_types_have_changed(cluster: Cluster) -> None:
    def deploy(kind: Any) -> None:
        @quorate.task("values.echo")
        def echo(value: kind) -> None:
            quorate.current().sleep(60)

        cluster.deploy(echo)

    @quorate.workflow("values.call")
    def call(value: Any) -> None:
        quorate.current().submit("values.echo", value).result()

    cluster.register(call)
    deploy(int)
    assert "expected an integer" in str(call.submit("five").exception())
    handle = call.submit(5)
    cluster.run(10)
    cluster.kill("a", for_s=1)
    deploy(str)
    cluster.run(60)
    assert "values.echo" in cluster.why(handle.id).explanation
    deploy(int)
    assert handle.result() is None


def deploy_pack(cluster: Cluster, kind: Any) -> None:
    """Deploy a task whose parameter has the given type."""

    @quorate.task("values.pack")
    def pack(item: kind) -> bool:
        return True

    cluster.deploy(pack)


@quorate.task("values.delay")
def delay(item: Any) -> Any:
    quorate.current().sleep(60)
    return item


def make_item(library: str, **fields: Any) -> Any:
    if library == "pydantic":
        return pydantic.create_model("Item", **fields)
    specs = [(name, kind) if default is ... else (name, kind, default) for name, (kind, default) in fields.items()]
    return dataclasses.make_dataclass("Item", specs)


@pytest.mark.parametrize("library", ["dataclass", "pydantic"])
@pytest.mark.parametrize("is_split", [False, True], ids=["whole", "split"])
def test_item_that_is_submitted_after_an_incompatible_deploy_is_held(
    cluster: Cluster, library: str, is_split: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_split:  # The second batch is a workflow that is itself submitted after the deploy.
        monkeypatch.setattr(builtin_workflows, "BATCH_TASKS", 2)
    cluster.register(delay)
    deploy_pack(cluster, make_item(library, count=(int | str, ...)))
    items = [{"count": 1}, {"count": "two"}]
    handle = patterns.pipelined(items, ["values.delay", "values.pack"], max_parallel=1).submit()
    cluster.run(10)
    deploy_pack(cluster, make_item(library, count=(int, ...)))
    cluster.run(HOUR)
    assert [info.reason for info in cluster.tasks(handler="values.pack", state="held")] == ["diverged"]
    deploy_pack(cluster, make_item(library, count=(int | str, ...)))
    cluster.ready(next(iter(cluster.tasks(handler="values.pack", state="held"))).id)
    assert handle.result() == [True, True]


@pytest.mark.parametrize(
    ("library", "item", "deploys"),
    [
        ("dataclass", {"count": "two"}, ["note"]),
        ("pydantic", {}, ["note"]),
        ("pydantic", {"count": "two"}, []),
        ("pydantic", {"count": "two"}, ["note", None]),
    ],
    ids=["wrong type", "missing field", "no deploy", "rollback"],
)
def test_item_that_was_invalid_all_along_fails(
    cluster: Cluster, library: str, item: Any, deploys: list[str | None]
) -> None:
    cluster.register(delay)
    deploy_pack(cluster, Any)  # These types were replaced before the submission.
    deploy_pack(cluster, make_item(library, count=(int, ...)))
    handle = patterns.pipelined([item], ["values.delay", "values.pack"]).submit()
    for new_field in deploys:
        cluster.run(10)
        deploy_pack(cluster, make_item(library, count=(int, ...), **({new_field: (str, "")} if new_field else {})))
    assert "BadArguments" in str(handle.exception(timeout=HOUR))


def test_queued_item_that_was_invalid_all_along_fails_after_a_deploy(cluster: Cluster) -> None:
    deploy_pack(cluster, int)
    handle: Any = patterns.worker_pool(["two"], {"handler": "values.pack", "delay": 60}).submit()
    cluster.run(10)
    deploy_pack(cluster, float)
    assert "BadArguments" in str(handle.exception(timeout=HOUR))
