"""The tests of the project. Quorate's own suite runs them with Django's runner."""

import contextlib
import threading
import urllib.request
from datetime import timedelta
from unittest import mock

from asgiref.sync import async_to_sync
from django.core import mail
from django.db import transaction
from django.test import LiveServerTestCase, TestCase, TransactionTestCase, override_settings
from django.utils import timezone
from freezegun import freeze_time

from library import tasks
from library.models import Book
from quorate.connections.callers import TEST_MODES
from quorate.contrib.django import get_client
from quorate.testing import override_mode, run_tasks, submitted_tasks, take_failures


class BookTestCase(TestCase):
    @classmethod
    def setUpTestData(cls):
        cls.book = Book.objects.create(title="Emma")

    def read_pages(self):
        return dict(Book.objects.values_list("title", "pages"))

    def tearDown(self):
        self.assertNotIn("quorate-relay", [thread.name for thread in threading.enumerate()])


class InlineTests(BookTestCase):
    def test_tasks_see_the_transaction_and_the_mocks(self):
        Book.objects.create(title="Persuasion")
        with mock.patch("library.tasks.fetch_pages", return_value=7):
            tasks.count_all_pages.submit()
        self.assertEqual(self.read_pages(), {"Emma": 7, "Persuasion": 7})
        self.assertEqual([task.state for task in submitted_tasks()], ["succeeded"] * 3)

    @override_settings(GREETING="Hi")
    def test_task_sees_settings_logs_and_mail_and_cannot_close_the_connection(self):
        with self.assertLogs("library.tasks"):
            tasks.announce.submit(self.book.id)
        self.assertEqual([message.subject for message in mail.outbox], ["Hi, Emma"])

    def test_only_the_handlers_queries_count(self):
        with self.assertNumQueries(3):
            Book.objects.count()
            tasks.count_pages.submit(self.book.id)

    def test_retries_follow_the_schedule(self):
        with mock.patch("library.tasks.fetch_pages", side_effect=[OSError, OSError, 9]), self.assertLogs("quorate"):
            tasks.count_pages.submit(self.book.id)
        self.assertEqual(self.read_pages(), {"Emma": 9})

    def test_database_error_leaves_the_transaction_usable(self):
        with self.assertLogs("quorate"):
            tasks.add_copy.submit("Emma")
        self.assertEqual(self.read_pages(), {"Emma": 0, "Emma!": 0})

    def test_async_tasks_steps_and_workflows_see_the_transaction(self):
        tasks.count_pages_async.submit(self.book.id)
        tasks.acquire.submit("Sanditon")
        tasks.acquire_async.submit("Lady Susan")
        self.assertEqual(self.read_pages(), {"Emma": 4, "Sanditon": 8, "Lady Susan": 10})

    def test_query_in_a_workflow_body_fails_as_in_production(self):
        with self.assertLogs("quorate"):
            tasks.query_in_body.submit()
        self.assertIn("cannot perform I/O", take_failures()[0].error.message)

    def test_django_tasks_run(self):
        tasks.rename_later.enqueue(self.book.id)
        self.assertEqual([message.subject for message in mail.outbox], ["Hello, Later"])
        self.assertEqual(len(submitted_tasks(tasks.rename)), 1)
        result = tasks.count_books.using(run_after=timezone.now() + timedelta(days=2)).enqueue()
        result.refresh()
        self.assertEqual(result.return_value, 1)

    @freeze_time("2020-02-02")
    def test_frozen_time(self):
        result = tasks.rename.using(run_after=timezone.now() + timedelta(hours=1)).enqueue(self.book.id, "Ice")
        result.refresh()
        self.assertEqual((result.return_value, result.finished_at.year), ("Ice", 2020))

    def test_task_runs_when_the_block_of_the_application_ends(self):
        with transaction.atomic():
            with transaction.atomic():
                handle = tasks.count_pages.submit(self.book.id)
            self.assertRaisesRegex(RuntimeError, "until its transaction commits", handle.result)  # noqa: PT027
            self.assertEqual(self.read_pages(), {"Emma": 0})
        self.assertEqual((self.read_pages(), handle.state), ({"Emma": 4}, "succeeded"))

    def test_submission_of_a_handler_commits_with_its_block(self):
        tasks.announce_and_undo.submit(self.book.id)
        self.assertEqual((self.read_pages(), mail.outbox), ({"Emma": 4}, []))

    def test_running_task_can_read_its_own_result(self):
        result = tasks.read_own_status.enqueue()
        result.refresh()
        self.assertEqual(result.return_value, "RUNNING")

    def test_project_client_is_simulated(self):
        get_client().submit("library.tasks.count_pages", book_id=self.book.id)
        self.assertEqual(self.read_pages(), {"Emma": 4})

    def test_views_run_tasks(self):
        self.client.get("/add/Sync")
        self.client.get("/add-async/Async")
        self.assertEqual(self.read_pages(), {"Emma": 0, "Sync": 4, "Async": 5})

    def test_request_without_a_task_creates_no_cluster(self):
        self.client.get("/")
        self.assertIsNone(TEST_MODES[-1].cluster)

    async def test_async_test_shares_its_transaction(self):
        await tasks.count_pages_async.asubmit(self.book.id)
        await self.async_client.get("/add-async/Async")
        await tasks.rename.aenqueue(self.book.id, "Renamed")
        self.assertEqual({book.title: book.pages async for book in Book.objects.all()}, {"Renamed": 4, "Async": 5})

    async def test_block_in_an_async_test_shares_its_transaction(self):
        with override_mode("manual"):
            tasks.count_pages.submit(self.book.id)
            run_tasks()
        self.assertEqual((await Book.objects.aget()).pages, 4)


@override_mode("manual")
class ManualTests(BookTestCase):
    def test_task_waits_until_the_test_runs_it(self):
        tasks.count_pages.options(unique_key="u").submit(self.book.id)
        self.assertEqual([task.args for task in submitted_tasks(tasks.count_pages)], [{"book_id": self.book.id}])
        self.assertEqual(self.read_pages(), {"Emma": 0})
        run_tasks()
        self.assertEqual(self.read_pages(), {"Emma": 4})

    def test_rolled_back_submission_does_not_exist(self):
        with transaction.atomic():
            with contextlib.suppress(KeyError), transaction.atomic():
                tasks.announce.submit(self.book.id)
                tasks.rename.enqueue(self.book.id, "Lost")
                async_to_sync(tasks.announce.asubmit)(self.book.id)
                raise KeyError
            tasks.count_pages.submit(self.book.id)
        self.assertEqual([task.handler for task in submitted_tasks()], ["library.tasks.count_pages"])


class ClassSetupTests(TestCase):
    @classmethod
    def setUpTestData(cls):
        tasks.acquire.submit("Emma")

    def test_tasks_of_the_class_have_run_and_are_not_listed(self):
        self.assertEqual((Book.objects.get().pages, submitted_tasks()), (4, []))


class CommittingTests(TransactionTestCase):
    async def test_async_test_leaves_no_connection(self):
        await tasks.acquire.asubmit("Emma")
        self.assertEqual((await Book.objects.aget()).pages, 4)


class LiveServerTests(LiveServerTestCase):
    def test_server_thread_runs_tasks(self):
        for path in ("add/Sync", "add-async/Async"):
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{self.live_server_url}/{path}").close()
        self.assertEqual(dict(Book.objects.values_list("title", "pages")), {"Sync": 4, "Async": 5})
        self.assertEqual(len(submitted_tasks()), 2)
