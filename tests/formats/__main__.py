"""Entry point of `make formats`, which writes the golden files for the current version.

Before a release, pass a development version instead: `python -m tests.formats 0.1.0.devN`.
"""

import sys

from quorate.node.system.version import VERSION
from tests.formats.files import GOLDEN_DIR, write

version = sys.argv[1] if len(sys.argv) > 1 else VERSION
uncovered = write(version)
sys.stdout.write(f"{GOLDEN_DIR / version}\n")
if uncovered:
    sys.stdout.write(f"Tables not covered by the golden files: {', '.join(sorted(uncovered))}\n")
