"""Where the lines of a peer go that runs inside another program."""

import subprocess
import sys

HOST = """
import logging
import structlog
{first}
from quorate.node.system.logs import write_to_host
write_to_host()
log = structlog.get_logger("quorate.peer")
log.info("serving", took_s=1)
log.warning("unreachable", peer="b")
"""


def run_host(first: str) -> tuple[str, str]:
    """(standard output, standard error) of a program that begins so."""
    program = [sys.executable, "-c", HOST.format(first=first)]
    ended = subprocess.run(program, capture_output=True, text=True, check=True)
    return ended.stdout, ended.stderr


def test_standard_output_is_the_programs_own() -> None:
    """Which hears of warnings only, as of any library, until it says otherwise."""
    assert run_host("") == ("", "unreachable peer=b\n")
    told = "logging.basicConfig(level=logging.INFO, format='%(name)s %(levelname)s %(message)s')"
    assert run_host(told) == ("", "quorate.peer INFO serving took_s=1\nquorate.peer WARNING unreachable peer=b\n")


def test_a_program_that_has_configured_structlog_has_the_lines_there() -> None:
    assert run_host("structlog.configure(processors=[structlog.processors.JSONRenderer()])")[0].count('{"') == 2
