"""A candidate that writes as fast as it can while it believes to bear the token, and never looks whether it still does.

python -m tests.live.naive_standby ENDPOINTS LEDGER guarded|unguarded
"""

import os
import sqlite3
import sys
import threading

import quorate
from quorate.guards import FenceRejectedError, sql

INTERVAL_S = 2.0
PAUSE_S = 0.01
"""Between two writes: whoever is frozen is seldom frozen within one, where it would hold the database's own lock."""


def main(endpoints: str, ledger: str, how: str) -> None:
    database = sqlite3.connect(ledger, timeout=60)
    pause = threading.Event()

    def write(fence: int) -> None:
        with database:
            if how == "guarded":
                sql.check_fence(database, "ledger", fence)
            database.execute("INSERT INTO ledger (fence, pid) VALUES (?, ?)", (fence, os.getpid()))

    with quorate.Client(endpoints) as client:

        @quorate.standby(group="live", task=how, liveness_check_interval=INTERVAL_S, client=client)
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
