"""The record of imported files that `quorate dev` uses."""

import subprocess
import sys
from pathlib import Path

from quorate.node.workers.process.import_log import ImportLog

PROGRAM = """
import contextlib, importlib, pathlib, pkgutil, runpy
from quorate.node.workers.process.import_log import ImportLog

ImportLog(pathlib.Path("imports").absolute()).start_recording()
import package.used, linked
for name in ("broken", "missing", "package.absent"):
    with contextlib.suppress(SyntaxError, ImportError):
        importlib.import_module(name)
runpy.run_path("scripts/by_path.py")
list(pkgutil.iter_modules(["plugins"]))
"""


def test_log_covers_the_files_that_can_affect_the_process(tmp_path: Path) -> None:
    existing = ["package/__init__.py", "package/used.py", "broken.py", "scripts/by_path.py", "scripts/target.py"]
    future = ["missing.py", "missing/__init__.py", "package/absent.py", "plugins/new.py"]
    unrelated = ["order.py", "used.py", "package/unused.py", "scripts/broken.py"]
    for name in [*existing, *unrelated, "plugins/old.py"]:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("def (" if name == "broken.py" else "")
    (tmp_path / "linked.py").symlink_to("scripts/target.py")
    log = ImportLog(tmp_path / "imports")

    subprocess.run([sys.executable, "-B", "-c", PROGRAM], cwd=tmp_path, check=True)
    size_bytes = log.path.stat().st_size
    subprocess.run([sys.executable, "-B", "-c", PROGRAM], cwd=tmp_path, check=True)

    imported = log.select_imported([str(tmp_path / name) for name in existing + future + unrelated])
    assert imported == [str(tmp_path / name) for name in existing + future]
    assert log.path.stat().st_size == size_bytes, "a replacement worker must not make the log grow"
