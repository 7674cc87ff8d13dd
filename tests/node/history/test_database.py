"""File handling of the history database."""

import os
import subprocess
import sys
from pathlib import Path

LARGE_WRITE_SCRIPT = """
import sys
from hashlib import sha256
from pathlib import Path
from quorate.node.history.database import open_for_writing
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from tests.node.history.rows import row

writing = HistoryWriter(open_for_writing(Path(sys.argv[1])))
for first in range(1, 8001, 1000):
    # Random IDs make each batch touch pages throughout the index.
    ids = {end: sha256(str(end).encode()).hexdigest()[:26] for end in range(first, first + 1000)}
    rows = [row(end, id=id, key=id, result=bytes(400)) for end, id in ids.items()]
    writing.execute(HistoryBatch(rows, [(first, first + 999)], 0))
writing.close()
"""


def test_history_writes_no_temporary_files(tmp_path: Path) -> None:
    """Temporary files could expose task data, and a full temporary directory would stop the peer."""
    temporary, data = tmp_path / "temporary", tmp_path / "data"
    temporary.mkdir()
    data.mkdir()
    # Creating any file in the directory, even briefly, changes this timestamp.
    os.utime(temporary, ns=(0, 0))
    environment = {**os.environ, "TMPDIR": str(temporary), "SQLITE_TMPDIR": str(temporary)}
    subprocess.run(
        [sys.executable, "-c", LARGE_WRITE_SCRIPT, str(data / "history.sqlite")], env=environment, check=True
    )
    assert (data / "history.sqlite").stat().st_size > 0
    assert temporary.stat().st_mtime_ns == 0
