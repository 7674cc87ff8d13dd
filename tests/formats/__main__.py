"""Entry point of `make formats`, which records the golden files of a version.

Without a version, it only adds new logs to "unreleased". The files of a release take their place, and are then frozen.
"""

import argparse
import logging
import re
import shutil
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.formats import directories, files, journals, unit_logs

UNRELEASED = "unreleased"
RECORDERS = (files.write, unit_logs.write, directories.write, journals.write)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="make formats", description=__doc__)
    parser.add_argument("version", nargs="?", default=UNRELEASED)
    parser.add_argument("--replace", action="store_true", help="record a version again before it is published")
    options = parser.parse_args(arguments)
    target = files.GOLDEN_DIR / options.version
    if options.version == UNRELEASED:
        files.add_new_logs(target)
        unit_logs.add_new_logs(target)
        return
    if not re.fullmatch(r"\d+\.\d+\.\d+", options.version):
        parser.error(f"got the version {options.version!r}, expected one such as 1.2.0")
    if target.exists() and not options.replace:
        parser.error(f"the files of {options.version} are frozen; pass ARGS=--replace only if it was never published")
    with tempfile.TemporaryDirectory() as temporary:  # A recording that fails leaves the existing files alone.
        folder = Path(temporary, options.version)
        folder.mkdir()
        for record in RECORDERS:
            record(folder)
        for outdated in (target, files.GOLDEN_DIR / UNRELEASED):
            shutil.rmtree(outdated, ignore_errors=True)
        shutil.copytree(folder, target)


if __name__ == "__main__":
    logging.getLogger().addHandler(logging.NullHandler())  # Some sample workflows log their deliberate failures.
    main()
