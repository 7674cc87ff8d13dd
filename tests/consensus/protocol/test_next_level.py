"""A later release that declares its additions writes the same bytes as this one until the level is raised."""

import ast
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import quorate
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import Command, LogEntry, Op
from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.protocol.messages import AppendEntries
from quorate.scheduling.model.journal import JournalEntry
from quorate.scheduling.model.task import TimelineEvent

RECORD_RUNS = """
import hashlib
from msgspec.structs import replace
from quorate.consensus.compatibility.schemas import fingerprint_schemas
from quorate.consensus.storage import backup_format
from quorate.netsim.runner.play import play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.world import peer_config
from quorate.netsim.world.disk import SimDisk
from quorate.scheduling.model.task import Task
from quorate.testing.scripted import serve_scripts

build_settings, submit, written = peer_config.build_settings, SimDisk.submit, hashlib.sha256()

def record_and_submit(disk, ticket, ops):
    for op in ops:
        if hasattr(op, "data") and op.name.startswith(("wal-", "snapshot-")):
            written.update(op.data)
    submit(disk, ticket, ops)

SimDisk.submit = record_and_submit
peer_config.build_settings = lambda *arguments: replace(build_settings(*arguments), levels=(1, LEVEL))
for profile in ("versions", "workflows"):
    result = play(generate_scenario(1, PROFILES[profile]), runtime=serve_scripts)
    assert result.violation is None, result.violation
    print(result.digest, written.hexdigest())
print(fingerprint_schemas()[LEVEL])
row = Task("0" * 26, 1, "h", b"[]", "n", "q", 0, "", b"", 0, 0, 0, (), False, None, None, "", "", 0, "succeeded")
print(*backup_format.write(backup_format.BackupHeader(1, "1.0", "sim", "a", 0, 1, 0), [], [[row]]))
""".replace("LEVEL", str(levels.NEWEST))


def append_field(root: Path, kind: levels.Kind) -> None:
    module = root / kind.__module__.replace(".", "/")
    path = module / "__init__.py" if module.is_dir() else module.with_suffix(".py")
    tree = ast.parse(path.read_text())
    (definition,) = [node for node in tree.body if isinstance(node, ast.ClassDef) and node.name == kind.__name__]
    definition.body += ast.parse("trial: int = 0").body
    path.write_text(ast.unparse(tree))


def record_runs(root: Path) -> str:
    program = f"import quorate\nassert quorate.__file__.startswith({str(root)!r})\n{RECORD_RUNS}"
    return subprocess.check_output([sys.executable, "-c", program], cwd=root, text=True)


@pytest.mark.slow
def test_declared_fields_leave_hashes_logs_snapshots_and_backups_unchanged(tmp_path: Path) -> None:
    package = Path(quorate.__file__).parent
    shutil.copytree(package, tmp_path / "quorate", ignore=shutil.ignore_patterns("__pycache__"))
    records = [table.kind for table in Store().tables.values()]
    roots = [Command, LogEntry, Op, AppendEntries, RaftConfig, JournalEntry, TimelineEvent, *records]
    kinds = {kind for root in roots for kind in levels.structs_in(root, levels.NEWEST) if not kind.__subclasses__()}
    for kind in kinds:
        append_field(tmp_path, kind)
    fields = {f"{kind.__module__}.{kind.__name__}": ("trial",) for kind in kinds}
    module = tmp_path / "quorate/consensus/protocol/levels.py"
    declaration = f"LEVELS = {{**LEVELS, {levels.NEWEST + 1}: FeatureLevel(fields={fields!r})}}\n"
    module.write_text(module.read_text().replace("OLDEST, NEWEST =", f"{declaration}OLDEST, NEWEST ="))
    assert record_runs(tmp_path) == record_runs(package.parent)
