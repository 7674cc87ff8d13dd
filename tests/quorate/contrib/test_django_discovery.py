"""A worker finds the tasks of a Django project, in whichever module they are declared."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.processes import ROOT

TASK = "import quorate\n@quorate.task('{}')\ndef work() -> None: ...\n"
PROJECT = {
    "settings.py": "SECRET_KEY = 'test'\nINSTALLED_APPS = ['shop']\nROOT_URLCONF = 'urls'\n",
    "urls.py": "import views\nurlpatterns = []\n",
    "views.py": TASK.format("from.views"),
    "library.py": TASK.format("from.library"),
    "shop/__init__.py": "",
    "shop/tasks.py": "import shop.services\n",
    "shop/services.py": "import library\n" + TASK.format("from.services"),
    "shop/models.py": TASK.format("from.models"),
    "shop/unused.py": TASK.format("from.unused"),
}
LOAD = """
from quorate.node.handlers.registry import HandlerRegistry
registry = HandlerRegistry()
registry.load("quorate.contrib.django")
print(*registry.names())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "prelude", ["", "import django; django.setup(); import urls, shop.tasks"], ids=["worker", "web"]
)
def test_tasks_are_found_in_every_imported_module(tmp_path: Path, prelude: str) -> None:
    (tmp_path / "shop").mkdir()
    for name, source in PROJECT.items():
        (tmp_path / name).write_text(source)
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "DJANGO_SETTINGS_MODULE": "settings"}
    names = subprocess.check_output([sys.executable, "-c", prelude + LOAD], cwd=tmp_path, env=environment, text=True)
    assert names.split() == ["from.library", "from.models", "from.services", "from.views"]
