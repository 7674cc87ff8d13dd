"""Run the command line with `python -m quorate.cli`."""

import sys

from quorate.cli.app import main

if __name__ == "__main__":
    sys.exit(main())
