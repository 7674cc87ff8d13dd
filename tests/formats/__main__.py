"""Entry point of `make formats`, which writes the golden files for the current version."""

import sys

from quorate.node.system.version import VERSION
from tests.formats.files import GOLDEN_DIR, write

uncovered = write(VERSION)
sys.stdout.write(f"{GOLDEN_DIR / VERSION}\n")
if uncovered:
    sys.stdout.write(f"Tables not covered by the golden files: {', '.join(sorted(uncovered))}\n")
