"""A record appears once in a worker's output, whichever handlers the application has."""

import subprocess
import sys

import pytest

PROGRAM = """
import logging, sys
from quorate.node.system.logs import DEFAULT_LOGGING, configure_worker_logging

shop = logging.getLogger("shop")
console = logging.StreamHandler()
{at_import}
configure_worker_logging(DEFAULT_LOGGING)
{later}
logging.getLogger("shop.tasks").info("invoice sent")
"""


@pytest.mark.parametrize(
    ("at_import", "later"),
    [
        ("shop.addHandler(console)", ""),
        ("shop.addHandler(logging.StreamHandler(sys.stdout))", ""),
        ("shop.addHandler(logging.FileHandler('/dev/stdout'))", ""),
        ("", "shop.addHandler(console)"),
        ("", "logging.root.addHandler(console)"),
        ("shop.addHandler(console); shop.propagate = False", ""),
        ("shop.addHandler(console); console.setLevel('ERROR')", ""),
        ("shop.addHandler(console); console.addFilter(lambda record: False)", ""),
        ("shop.addHandler(logging.FileHandler('/dev/null'))", ""),
        ("logging.getLogger('other').addHandler(console)", ""),
    ],
)
def test_record_is_printed_once(at_import: str, later: str) -> None:
    command = [sys.executable, "-c", PROGRAM.format(at_import=at_import, later=later)]
    ran = subprocess.run(command, capture_output=True, text=True, check=True)
    assert (ran.stdout + ran.stderr).count("invoice sent") == 1
