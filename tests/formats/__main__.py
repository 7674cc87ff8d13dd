"""Entry point of `make formats`, which records the golden files of a version.

By default, it replaces those of the newest development version. The tests treat any version without "dev" in its name
as released, so such a version must be named explicitly, and its files are never replaced.
"""

import shutil
import sys

from tests.formats.files import GOLDEN_DIR, write

development = sorted(GOLDEN_DIR.glob("*dev*"), key=lambda path: int(path.name.rpartition("dev")[2]))
version = sys.argv[1] if len(sys.argv) > 1 else development[-1].name
if "dev" in version:
    shutil.rmtree(GOLDEN_DIR / version, ignore_errors=True)
uncovered = write(version)
sys.stdout.write(f"{GOLDEN_DIR / version}\n")
if uncovered:
    sys.stdout.write(f"Tables not covered by the golden files: {', '.join(sorted(uncovered))}\n")
