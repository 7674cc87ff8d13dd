"""A standby that writes continuously once active and never checks whether it has lost its lease.

Usage: python -m tests.live.naive_standby ENDPOINTS LEDGER guarded|unguarded
"""

import os
import sqlite3
import sys
import threading

import quorate
from quorate.guards import FenceRejectedError, sql

INTERVAL_S = 2.0
PAUSE_S = 0.01
"""Pause between writes, so that SIGSTOP rarely arrives while the process holds the SQLite lock."""


def main(endpoints: str, ledger: str, mode: str) -> None:
    database = sqlite3.connect(ledger, timeout=60)
    pause = threading.Event()

    def write(fence: int) -> None:
        with database:
            if mode == "guarded":
                sql.check_fence(database, "ledger", fence)
            database.execute("INSERT INTO ledger (fence, pid) VALUES (?, ?)", (fence, os.getpid()))

    with quorate.Client(endpoints) as client:

        @quorate.standby(group="live", task=mode, liveness_check_interval=INTERVAL_S, client=client)
        def work(token: quorate.Leadership) -> None:
            while True:
                try:
                    write(token.fence)
                except FenceRejectedError:
                    with database:
                        database.execute("INSERT INTO refused (fence, pid) VALUES (?, ?)", (token.fence, os.getpid()))
                    raise
                pause.wait(PAUSE_S)

        work()


if __name__ == "__main__":
    main(*sys.argv[1:])
