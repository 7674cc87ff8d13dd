import asyncio
import contextlib
import functools
from concurrent.futures import ThreadPoolExecutor

from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection, transaction
from django.dispatch import receiver

import quorate
from quorate.contrib.django.api import signals
from shop.models import Order

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

EVERYONE = 100
arrived = set()
everyone_arrived = asyncio.Event()


class OutOfStockError(Exception):
    pass


def not_a_task():
    return "this function must never run"


def with_currency(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function("EUR", *args, **kwargs)

    return wrapper


@task
def echo(*args, **kwargs):
    return [args, kwargs]


@task(priority=7, queue_name="mail")
def add(a: int, b: int = 0):
    return a + b


@task
@with_currency
def price(currency, amount):
    return f"{amount} {currency}"


@task(backend="dummy")
def elsewhere():
    return "moved"


@task(takes_context=True)
def describe(context, word):
    result = context.task_result
    return [result.id, context.attempt, result.status, result.args, result.task.priority, result.backend, word]


@task(takes_context=True)
def second_attempt(context):
    if context.attempt == 1:
        raise quorate.RetryAfter(0)
    return context.attempt


@task
def fail(kind):
    if kind == "result":
        return object()
    try:
        raise KeyError("cause")
    except KeyError as error:
        raise {"own": OutOfStockError, "builtin": ValueError}[kind]("sold out") from error


@task
async def fail_async():
    raise OutOfStockError("sold out")


@task
def create(name):
    return Order.objects.create(name=name).name


@task
async def create_async(name):
    return (await Order.objects.acreate(name=name)).name


@task
def write_to_demoted_server():
    with connection.cursor() as cursor:
        cursor.execute("SET default_transaction_read_only = on")
    with transaction.atomic():
        Order.objects.create(name="refused")


@task
async def write_to_demoted_server_async():
    await write_to_demoted_server.acall()


own_thread = ThreadPoolExecutor(1)


@task
async def query_in_own_thread(statement):
    await sync_to_async(lambda: connection.cursor().execute(statement), thread_sensitive=False, executor=own_thread)()


@task
def leave_transaction_open(how):
    if how == "block":
        transaction.atomic().__enter__()
    elif how == "statement":
        connection.cursor().execute("BEGIN")
    Order.objects.using("manual" if how == "manual" else "default").create(name="left open")


@task
async def leave_transaction_open_async(how):
    await leave_transaction_open.acall(how)


@task
async def write_after_open_transaction(how):
    with contextlib.suppress(transaction.TransactionManagementError):
        if how == "autocommit":
            await sync_to_async(transaction.set_autocommit)(False)
        else:
            await leave_transaction_open.acall(how)
    await Order.objects.acreate(name=f"after {how}")


@task
async def read_together(number):
    """Keep a server-side cursor open until all of these tasks are running, and then read the rest of it."""
    rows = Order.objects.filter(name="row").aiterator(chunk_size=1)
    await anext(rows)
    arrived.add(number)
    if len(arrived) == EVERYONE:
        everyone_arrived.set()
    await everyone_arrived.wait()
    return len([row async for row in rows])


def sleep_in_first_attempt():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_sleep(%s)", [300 if quorate.current().attempt == 1 else 0])
    return quorate.current().attempt


@quorate.task("shop.interrupted", retry=quorate.Retry(max=100, schedule=(0.2,), on=("OperationalError",)))
def interrupted() -> int:
    return sleep_in_first_attempt()


@quorate.task("shop.interrupted_async", retry=quorate.Retry(max=100, schedule=(0.2,), on=("OperationalError",)))
async def interrupted_async() -> int:
    return await sync_to_async(sleep_in_first_attempt)()


@quorate.step
def count_orders(name: str) -> int:
    return Order.objects.filter(name=name).count()


@quorate.step
async def add_order(name: str) -> None:
    await Order.objects.acreate(name=name)


resume = quorate.Signal("resume", bool)


@quorate.workflow("shop.count")
def count_twice(name: str) -> list[int]:
    before = count_orders(name)
    resume.get()
    return [before, count_orders(name)]


@quorate.workflow("shop.add")
async def add_twice(name: str) -> None:
    await add_order(name)
    await resume
    await add_order(name)


@quorate.workflow("shop.connect")
def connect() -> None:
    connection.ensure_connection()
    resume.get()


@quorate.workflow("shop.peek")
def peek() -> int:
    return Order.objects.count()


@quorate.submit_middleware
def mark_receipts(request):
    if request["handler"] == "shop.receipt":
        request["labels"] = {"marked": "yes"}
    yield


@quorate.task("shop.receipt")
def receipt(name: str) -> None:
    pass


def place_orders(name):
    """Commit one order and roll another back, unless an earlier attempt has. Then fail in the first attempt."""
    if not Order.objects.filter(name=name).exists():
        for is_rolled_back in (False, True):
            with transaction.atomic():
                Order.objects.create(name=name)
                receipt.submit(f"{name} {is_rolled_back=}")
                async_to_sync(receipt.asubmit)(f"{name} async {is_rolled_back=}")
                transaction.on_commit(functools.partial(receipt.submit, f"{name} callback {is_rolled_back=}"))
                transaction.set_rollback(is_rolled_back)
        transaction.on_commit(lambda: async_to_sync(receipt.asubmit)(f"{name} immediate callback"))
    context = quorate.current()
    attempt = context.attempt
    with transaction.atomic():
        receipt.options(key=name).submit(f"{name} key")
        context.submit(receipt, f"{name} context {attempt=}")
    receipt.submit(f"{name} {attempt=}")
    async_to_sync(receipt.asubmit)(f"{name} async {attempt=}")
    if attempt == 1:
        raise OutOfStockError


@quorate.task("shop.place", retry=quorate.Retry(max=1, schedule=(0.01,)))
def place(name: str) -> None:
    place_orders(name)


@quorate.task("shop.place_async", retry=quorate.Retry(max=1, schedule=(0.01,)))
async def place_async(name: str) -> None:
    await sync_to_async(place_orders)(name)


@quorate.task("shop.depend", retry=quorate.Retry(max=0))
def depend_on_staged_task(how: str) -> None:
    staged = receipt.submit("staged")
    with transaction.atomic():
        receipt.options(after=[receipt.submit("first")]).submit("second")
        if how == "after":
            receipt.options(after=[staged]).submit("dependent")
        else:
            receipt.submit(staged)


@receiver([signals.task_started, signals.task_finished])
def record_signal(sender, task_result, **kwargs):
    if task_result.task.name in ("describe", "fail", "fail_async"):
        Order.objects.create(name=f"{task_result.id} {sender.__name__} {task_result.status}")
    elif task_result.task.name == "price":
        raise RuntimeError("a broken receiver must not fail the task")
