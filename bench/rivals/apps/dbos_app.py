"""The DBOS application. For each number on standard input, it runs that many workflows and prints the seconds taken.

Usage: python -m bench.rivals.apps.dbos_app POSTGRES_URL STEPS
"""

import functools
import sys
import time

from dbos import DBOS


@DBOS.step()
def increment(number: int) -> int:
    return number + 1


@DBOS.workflow()
def steps(count: int) -> int:
    return functools.reduce(lambda number, _: increment(number), range(count), 0)


if __name__ == "__main__":
    DBOS(config={"name": "bench", "system_database_url": sys.argv[1], "log_level": "ERROR"})
    DBOS.launch()
    for line in sys.stdin:
        started = time.perf_counter()
        handles = [DBOS.start_workflow(steps, int(sys.argv[2])) for _ in range(int(line))]
        assert {handle.get_result() for handle in handles} == {int(sys.argv[2])}
        print(time.perf_counter() - started, flush=True)
