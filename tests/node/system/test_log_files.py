"""Processes that share a rotating log file lose no record, and rotate each file once."""

import gzip
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

WORKERS = 3
RECORDS = 200
PROGRAM = """
import logging.handlers, os
from quorate.node.system.log_files import coordinate_log_rotation

{setup}
coordinate_log_rotation()
for generation in ("first", "later"):
    for worker in range({workers}):
        started, start = os.pipe()
        if os.fork() == 0:
            for record in range({records}):
                log.warning(f"{{generation}}-{{worker}}-{{record:03}}")
                os.write(start, b".")
            os._exit(0)
        os.read(started, 1)
    for worker in range({workers}):
        os.wait()
"""
STANDARD = "log = logging.getLogger('shop'); log.addHandler(logging.handlers.{})"
LOGURU = "from loguru import logger as log; log.remove(); log.add('shop.log', format='{{message}}', {})"


def write_logs(directory: Path, setup: str) -> list[list[str]]:
    """Log from two generations of forks, check that every record was written once, and return those of each file."""
    program = PROGRAM.format(setup=setup, workers=WORKERS, records=RECORDS)
    result = subprocess.run([sys.executable, "-c", program], cwd=directory, capture_output=True, text=True, check=True)
    assert result.stderr == ""
    contents = [
        gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
        for path in directory.iterdir()
    ]
    files = [content.decode().split() for content in contents]
    records = [record for file in files for record in file if record != "old"]
    assert len(records) == len(set(records)) == 2 * WORKERS * RECORDS
    return files


@pytest.mark.parametrize(
    "setup",
    [
        STANDARD.format("RotatingFileHandler('shop.log', maxBytes=1200, backupCount=13)"),
        LOGURU.format("rotation=1200, retention=13"),
    ],
    ids=["logging", "loguru"],
)
def test_rotation_by_size_archives_only_full_files(tmp_path: Path, setup: str) -> None:
    sizes = sorted(map(len, write_logs(tmp_path, setup)))
    assert 99 <= sizes[1] <= sizes[-1] <= 100 + WORKERS


@pytest.mark.parametrize(
    "setup",
    [
        STANDARD.format("TimedRotatingFileHandler('shop.log', 'D', backupCount=1)"),
        STANDARD.format("TimedRotatingFileHandler('shop.log', 'D', backupCount=1, delay=True)"),
        LOGURU.format("rotation='1 day', retention=1, compression='gz'"),
    ],
    ids=["logging", "logging with delay", "loguru"],
)
def test_rotation_by_time_archives_the_old_file_once(tmp_path: Path, setup: str) -> None:
    (tmp_path / "shop.log").write_text("old\n")
    os.utime(tmp_path / "shop.log", (time.time() - 90_000,) * 2)
    assert sorted(map(len, write_logs(tmp_path, setup))) == [1, 2 * WORKERS * RECORDS]
