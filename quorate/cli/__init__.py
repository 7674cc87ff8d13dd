"""The `quorate` command line.

Results go to stdout, so they can be piped. Progress, warnings and errors go to stderr. An error states what failed and
what to do next, and the exit code identifies its category.
"""

from quorate.cli.app import main

__all__ = ["main"]
