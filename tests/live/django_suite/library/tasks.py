import asyncio
import logging

from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.core.mail import send_mail
from django.db import close_old_connections, transaction

import quorate
from library.models import Book

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

logger = logging.getLogger(__name__)


def fetch_pages(title):
    return len(title)


@quorate.task(retry=quorate.Retry(schedule=[60, 240]))
def count_pages(book_id: int):
    book = Book.objects.get(id=book_id)
    book.pages = fetch_pages(book.title)
    book.save(update_fields=["pages"])


@quorate.task
def count_all_pages():
    for book in Book.objects.all():
        count_pages.submit(book.id)


@quorate.task
async def count_pages_async(book_id: int):
    await asyncio.sleep(5)
    await sync_to_async(async_to_sync(asyncio.sleep))(0)  # As a model's signal receiver does with Channels.
    book = await Book.objects.aget(id=book_id)
    book.pages = fetch_pages(book.title)
    await book.asave()


@quorate.task
def announce(book_id: int):
    close_old_connections()
    logger.info("announcing")
    send_mail(f"{settings.GREETING}, {Book.objects.get(id=book_id).title}", "", None, ["reader@example.com"])


@quorate.task(retry=quorate.Retry(max=1))
def add_copy(title: str):
    Book.objects.create(title=title + "!" * (quorate.current().attempt - 1))


@quorate.task
def announce_and_undo(book_id: int):
    with transaction.atomic():
        count_pages.submit(book_id)
        with transaction.atomic():
            announce.submit(book_id)
            transaction.set_rollback(True)


@quorate.step
def create(title: str) -> int:
    with transaction.atomic():
        return Book.objects.create(title=title).id


@quorate.step
async def create_async(title: str) -> int:
    return (await Book.objects.acreate(title=title)).id


@quorate.workflow
def acquire(title: str):
    count_pages(create(title))


@quorate.workflow
async def acquire_async(title: str):
    await count_pages_async(await create_async(title))


@quorate.workflow
def query_in_body():
    return Book.objects.count()


@task
def rename(book_id, title):
    Book.objects.filter(id=book_id).update(title=title)
    announce.submit(book_id)
    return title


@task
def rename_later(book_id):
    with transaction.atomic():
        return rename.enqueue(book_id, "Later").id


@task
async def count_books():
    return await Book.objects.acount()


@task(takes_context=True)
def read_own_status(context):
    return read_own_status.get_result(context.task_result.id).status
