"""Run the example with which each of the main guides begins: a module, followed by a script that uses it."""

import importlib
import re
import sys
from pathlib import Path

import pytest

from quorate.testing import Cluster
from tests.live.processes import ROOT


@pytest.mark.parametrize("guide", ["client", "retries", "schedules", "types", "workers"])
def test_first_example_runs(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, guide: str) -> None:
    page = (ROOT / f"docs/guide/{guide}.md").read_text("utf-8")
    definitions, script, *_ = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (tmp_path / "first_example.py").write_text(definitions, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        module = importlib.import_module("first_example")
        cluster.register(module)
        exec(script, {**vars(module), "client": cluster})  # noqa: S102
    finally:
        sys.modules.pop("first_example", None)
