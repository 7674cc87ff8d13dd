"""Logging of an embedded peer."""

import subprocess
import sys

HOST = """
import logging
import structlog
{first}
from quorate.node.system.logs import configure_embedded_logging
configure_embedded_logging()
log = structlog.get_logger("quorate.peer")
log.info("serving", duration_s=1)
log.warning("unreachable", peer="b")
"""


def run_host(setup: str) -> tuple[str, str]:
    """Run a Python program that first executes the code in `setup`, and return its stdout and stderr."""
    program = [sys.executable, "-c", HOST.format(first=setup)]
    result = subprocess.run(program, capture_output=True, text=True, check=True)
    return result.stdout, result.stderr


def test_embedded_peer_logs_through_standard_logging() -> None:
    assert run_host("") == ("", "unreachable peer=b\n")
    setup = "logging.basicConfig(level=logging.INFO, format='%(name)s %(levelname)s %(message)s')"
    assert run_host(setup) == ("", "quorate.peer INFO serving duration_s=1\nquorate.peer WARNING unreachable peer=b\n")


BLOCKED_HANDLER = """
import logging, threading, structlog
from quorate.node.system.logs import configure_embedded_logging, embedded_log_queue
release = threading.Event()
logging.getLogger("quorate.peer").addFilter(lambda record: release.wait())
configure_embedded_logging()
for number in range(200):
    structlog.get_logger("quorate.peer").warning("x" * 100_000, number=number)
print(embedded_log_queue.dropped_lines)
release.set()
"""


def test_blocked_log_handler_does_not_block_an_embedded_peer() -> None:
    program = [sys.executable, "-c", BLOCKED_HANDLER]
    result = subprocess.run(program, capture_output=True, text=True, check=True, timeout=30)
    *lines, notice = result.stderr.splitlines()
    assert 0 < int(result.stdout) == 200 - len(lines)
    assert lines[-1].endswith("number=199")
    assert notice.startswith(f"log_lines_dropped count={int(result.stdout)} ")


def test_existing_structlog_configuration_is_kept() -> None:
    assert run_host("structlog.configure(processors=[structlog.processors.JSONRenderer()])")[0].count('{"') == 2
