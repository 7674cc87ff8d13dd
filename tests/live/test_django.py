"""The Django integration with a real peer and PostgreSQL.

Django's settings are global, so the checks in `django_site/checks.py` run in a separate pytest process.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.postgres import find_programs
from tests.live.processes import ROOT, LiveCluster

SITE = Path(__file__).with_name("django_site")

pytestmark = pytest.mark.slow


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("selection", "max_age"),
    [("test_", "0"), ("test_database", "3600")],
    ids=["default_settings", "persistent_connections"],
)
def test_django_site(selection: str, max_age: str, tmp_path: Path) -> None:
    environment = {
        **os.environ,
        "PYTHONPATH": str(SITE),
        "QUORATE_TEST_POSTGRES_BIN": str(find_programs()),
        "SITE_CONN_MAX_AGE": max_age,
    }
    command = [sys.executable, "-m", "pytest", f"{SITE}/checks.py", "-k", selection, f"--basetemp={tmp_path}/checks"]
    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_peer_explains_a_missing_settings_module(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a", "modules: [quorate.contrib.django]\n")
    ran = cluster.run("a", env={"DJANGO_SETTINGS_MODULE": ""})
    assert ran.returncode == 1
    assert "DJANGO_SETTINGS_MODULE is not set" in ran.stderr


def test_worker_prints_django_records_once_in_debug_mode(tmp_path: Path) -> None:
    (tmp_path / "debug_settings.py").write_text("DEBUG = True\n")
    program = (
        "import logging\n"
        "from quorate.contrib.django.discovery import discover\n"
        "from quorate.node.system.logs import DEFAULT_LOGGING, configure_worker_logging\n"
        "discover()\n"
        "configure_worker_logging(DEFAULT_LOGGING)\n"
        "logging.getLogger('django.tasks').info('state=RUNNING')\n"
    )
    environment = {**os.environ, "PYTHONPATH": str(tmp_path), "DJANGO_SETTINGS_MODULE": "debug_settings"}
    ran = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stderr.count("state=RUNNING")) == (0, 1), ran.stderr
