"""Entry point of `make formats`, which writes the golden files for the current version."""

import sys

from quorate.node.system.version import VERSION
from tests.formats.files import GOLDEN_DIR, write

lacking = write(VERSION)
sys.stdout.write(f"{GOLDEN_DIR / VERSION}\n")
if lacking:
    sys.stdout.write(f"No traffic of the tests fills {', '.join(sorted(lacking))}\n")
