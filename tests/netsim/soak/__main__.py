"""Run the soak test: `python -m tests.netsim.soak --help`."""

from tests.netsim.soak.cli import main

if __name__ == "__main__":
    raise SystemExit(main())
