"""What a Django project's settings and declarations mean to a real peer, and to the project's other processes."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

import quorate
from tests.live.postgres import PostgresServer
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("django_project")]

WAIT_S = 60
THREADS = 12
CLUSTER = f"modules: [early, quorate.contrib.django]\nworkers: {{min: {THREADS}, max: {THREADS}, processes: 1}}\n"

SETTINGS = """
SECRET_KEY = "test"
TIME_ZONE = "Asia/Tokyo"
INSTALLED_APPS = ["quorate.contrib.django", "shop", "work", "audit"]
server = dict(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={port}, USER="postgres", NAME="postgres")
DATABASES = dict(
    default=dict(server, OPTIONS=dict(pool=True)),
    limited=dict(server, OPTIONS=dict(pool=dict(min_size=1, max_size=1, timeout=0.1))),
)
backend = dict(BACKEND="quorate.contrib.django.QuorateBackend")
TASKS = dict(default=backend, direct=dict(backend, OPTIONS=dict(TRANSACTIONAL=False)))
"""

EARLY = """
import quorate

@quorate.task("before-django", cron="0 9 * * *")
def before_django(): ...
"""

AUDIT_TASKS = """
import quorate

@quorate.submit_middleware
def count_passes(request):
    labels = request.setdefault("labels", {})
    labels["passes"] = labels.get("passes", "") + "x"
    yield
"""

WORK_TASKS = f"""
import os, pathlib, threading
import django, quorate
from django.db import connection, connections, transaction
from quorate.contrib.django import get_client

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task

everyone = threading.Barrier({THREADS})

@task
def portable(): ...

@quorate.task("ping", cron=["0 9 * * *", quorate.Cron("0 9 * * *", name="in-utc", zone="UTC")])
def ping(): ...

@quorate.task("spawn")
def spawn():
    with transaction.atomic():
        written = ping.submit()
    return [written.id, ping.submit().id, get_client().submit(ping).id, portable.enqueue().id]

@quorate.task("meet")
def meet():
    connection.ensure_connection()
    everyone.wait({WAIT_S})

@quorate.task("exhaust")
def exhaust():
    connections["limited"].pool.open()
    with connections["limited"].pool.connection({WAIT_S}):
        connections["limited"].ensure_connection()

@quorate.task("shop.convert", isolation="process")
def convert(how):
    if how == "crash":
        os._exit(1)
    if not how:
        raise ValueError("empty")
    return 1
"""

SUBMISSIONS = """
import asyncio
from django.db import transaction
from audit import tasks as audit
from quorate.contrib.django import get_client
from work.tasks import ping, portable, spawn

with transaction.atomic():
    ids = [ping.submit().id, portable.enqueue().id]
ids += [portable.using(backend="direct").enqueue().id, get_client().submit(ping).id, asyncio.run(ping.asubmit()).id]
ids += [quorate.Client(middleware=[audit.count_passes]).submit(ping).id, *spawn.submit().result(60)]
for id in ids:
    get_client().task(id).result(60)
    print(get_client().task(id).info().labels["passes"])
"""

JOBS = """
from django.db import connection
from shop.models import Job
from shop.tasks import settle_jobs, start_job
from work.tasks import convert

def show():
    print([(job.state, job.result, job.is_final) for job in (Job.objects.get(pk=job.pk) for job in jobs)])

with connection.schema_editor() as editor:
    editor.create_model(Job)
jobs = [start_job(convert, "x"), start_job(convert, ""), start_job(convert, "crash")]
jobs += [start_job(convert.options(delay=3600), "x"), start_job(convert.options(delay=3600), "x")]
convert.handle(jobs[3].task).cancel()
for job in jobs[:4]:
    convert.handle(job.task).exception(60)
show()
settle_jobs.submit().result(60)
show()
"""


@dataclass
class Project:
    directory: Path
    environment: dict[str, str]
    client: quorate.Client

    def run(self, program: str) -> list[str]:
        """Run a program as a management command would, and return the lines that it prints."""
        command = [sys.executable, "-c", f"import django, quorate; django.setup()\n{program}"]
        ran = subprocess.run(command, env=os.environ | self.environment, capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stderr
        return ran.stdout.splitlines()


def read_example(file: str) -> str:
    """Return a file of the guide's table of task states. Its schedule is left out, so that the test can start it."""
    (code,) = re.findall(
        rf"```python\n# {file}\n(.*?)```", (ROOT / "docs/guide/django.md").read_text("utf-8"), re.DOTALL
    )
    return str(code).replace('cron="every 1m"', "")


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    directory = tmp_path_factory.mktemp("project")
    cluster = LiveCluster(directory, "a", CLUSTER)
    environment = {
        "DJANGO_SETTINGS_MODULE": "settings",
        "PYTHONPATH": f"{ROOT}{os.pathsep}{directory}",
        "QUORATE_ENDPOINTS": cluster.url("a"),
    }
    with PostgresServer() as postgres, quorate.Client(cluster.url("a")) as client:
        files = {
            "settings.py": SETTINGS.format(port=postgres.port),
            "early.py": EARLY,
            "audit/tasks.py": AUDIT_TASKS,
            "work/tasks.py": WORK_TASKS,
            "shop/models.py": read_example("models.py"),
            "shop/tasks.py": read_example("tasks.py"),
        }
        for name, text in files.items():
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text(text)
        created = Project(directory, environment, client)
        created.run("from django.core.management import call_command; call_command('migrate')")
        with cluster.running(environment):
            yield created


def test_submit_middleware_applies_once_to_every_kind_of_submission(project: Project) -> None:
    assert project.run(SUBMISSIONS) == ["x"] * 10


def test_submit_middleware_applies_although_the_caller_has_not_imported_its_app(project: Project) -> None:
    program = "from work.tasks import ping; (handle := ping.submit()).result(60); print(handle.info().labels)"
    assert project.run(program) == ["{'passes': 'x'}"]


def test_rule_without_a_zone_follows_the_time_zone_of_the_project(project: Project) -> None:
    project.run("quorate.Client().schedules.set('from-client', '0 9 * * *', 'ping')")
    eventually(lambda: len(project.client.schedules.list()) == 4, WAIT_S, "the declared schedules exist")
    assert {each.name: each.zone for each in project.client.schedules.list()} == {
        "ping": "Asia/Tokyo",
        "before-django": "Asia/Tokyo",
        "from-client": "Asia/Tokyo",
        "in-utc": "UTC",
    }


def test_default_pool_has_a_connection_for_every_thread(project: Project) -> None:
    assert quorate.gather([project.client.submit("meet") for _ in range(THREADS)]) == [None] * THREADS


def test_explicit_pool_size_is_kept(project: Project) -> None:
    with pytest.raises(quorate.TaskFailedError) as raised:
        project.client.submit("exhaust").result(WAIT_S)
    assert "PoolTimeout" in raised.value.traceback


def test_table_of_task_states_is_right_after_a_crash_and_a_cancellation(project: Project) -> None:
    waiting = ("pending", None, False)
    error = "ValueError('empty')"
    before = [("succeeded", "1", False), ("failed", error, False), ("running", None, False), waiting, waiting]
    after = [
        ("succeeded", "1", True),
        ("failed", error, True),
        ("failed", None, True),
        ("cancelled", None, True),
        waiting,
    ]
    assert project.run(JOBS) == [str(before), str(after)]
