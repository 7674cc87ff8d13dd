from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from library import tasks
from library.models import Book


@transaction.atomic
def add(_request, title):
    tasks.count_pages.submit(Book.objects.create(title=title).id)
    return HttpResponse()


async def add_async(_request, title):
    await tasks.count_pages.asubmit((await Book.objects.acreate(title=title)).id)
    return HttpResponse()


urlpatterns = [
    path("add/<title>", add),
    path("add-async/<title>", add_async),
    path("", lambda _request: HttpResponse()),
]
