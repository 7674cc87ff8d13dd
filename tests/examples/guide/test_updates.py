"""Run the code blocks of the guide's sections on signals with start and updates."""

import importlib
import re
import sys
from pathlib import Path

import pytest

from quorate.testing import Cluster
from tests.live.processes import ROOT

PAGE = (ROOT / "docs/guide/workflow-messages.md").read_text("utf-8")


@pytest.mark.parametrize("heading", ["Signal with start", "Updates"])
def test_example_runs(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, heading: str) -> None:
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    definitions, script = re.findall(r"^```python\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    (tmp_path / "guide_app.py").write_text(definitions, "utf-8")
    (tmp_path / "guide_script.py").write_text(f"from guide_app import *\n{script}", "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        cluster.register(importlib.import_module("guide_app"))
        importlib.import_module("guide_script")
    finally:
        for module in ("guide_app", "guide_script"):
            sys.modules.pop(module, None)
