"""The web process, which submits tasks in transactions of Django and SQLAlchemy, and the module of the Django task."""

import os
import sys

import django
from django.db import transaction

from . import tasks

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task

urlpatterns: list[object] = []


@task  # type: ignore[untyped-decorator]  # Django has no type information.
def send_mail(subject: str) -> str:
    return tasks.record(subject, "mail")


def serve() -> None:
    """Read a subject from each line of the standard input, and print the IDs of its three submissions."""
    from django.core.management import call_command
    from django.core.signals import request_started
    from sqlalchemy import MetaData, create_engine
    from sqlalchemy.orm import Session

    from quorate.contrib.sqlalchemy import TransactionalSubmissions

    call_command("migrate", verbosity=0)
    request_started.send(None)
    engine = create_engine(f"sqlite:///{os.environ['SHOP_DIRECTORY']}/sqlalchemy.sqlite?timeout=120")
    submissions = TransactionalSubmissions(MetaData())
    submissions.table.create(engine, checkfirst=True)
    submissions.start(engine)
    held = tasks.book.options(held=True)
    for subject in map(str.strip, sys.stdin):
        with transaction.atomic():
            ids = [send_mail.enqueue(subject).id, held.submit(subject, "django").id]
        with Session(engine) as session, session.begin():
            ids.append(submissions.submit(session, held, subject, "sqlalchemy").id)
        print(*ids, flush=True)
