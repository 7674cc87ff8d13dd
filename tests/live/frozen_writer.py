"""A lock holder that a test can freeze between two database writes.

The program acquires a lock and writes to the LEDGER database. It writes again when a line arrives on standard input.

Usage: python -m tests.live.frozen_writer ENDPOINTS LEDGER TTL
"""

import json
import sys
from pathlib import Path

import quorate
from examples.guide.locks import add


def report(**fields: object) -> None:
    sys.stdout.write(json.dumps(fields) + "\n")
    sys.stdout.flush()


def main(endpoints: str, ledger: str, ttl: str) -> None:
    with quorate.Client(endpoints) as client:
        grant = client.lock("ledger", ttl=float(ttl)).acquire()
        report(fence=grant.fence, accepted=add(Path(ledger), 1, grant.fence))
        sys.stdin.readline()
        lost = grant.lost  # Read this first: it must be correct immediately after SIGCONT.
        report(lost=lost, accepted=add(Path(ledger), 100, grant.fence))


if __name__ == "__main__":
    main(*sys.argv[1:])
