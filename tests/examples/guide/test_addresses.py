"""Run the code blocks of the guide's sections on finding and signalling a workflow."""

import importlib
import re
import sys
from pathlib import Path

import pytest

from quorate.testing import Cluster
from tests.live.processes import ROOT

PAGE = (ROOT / "docs/guide/workflow-messages.md").read_text("utf-8")
SECTIONS = PAGE[PAGE.index("## Finding a workflow") : PAGE.index("## Signal with start")]
TRACK, SCRIPT, DELIVER = re.findall(r"^```python\n(.*?)^```", SECTIONS, re.MULTILINE | re.DOTALL)


def test_order_is_delivered_once(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "tracking.py").write_text(TRACK + DELIVER, "utf-8")
    (tmp_path / "tracking_script.py").write_text(f"from tracking import *\n{SCRIPT}", "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    app = importlib.import_module("tracking")
    cluster.register(app)
    importlib.import_module("tracking_script")
    del sys.modules["tracking"], sys.modules["tracking_script"]
    tracked = app.track.options(unique_key="o-8").submit("o-8")
    assert [cluster.run(app.deliver, order, "Bob") for order in ("o-7", "o-8", "o-9")] == [False, True, False]
    assert tracked.result() == "o-8 was left with Bob"
