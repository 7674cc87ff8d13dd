"""Definitions that the applications share."""

REDIS_URL_VARIABLE = "BENCH_REDIS_URL"
SQUARES = 200_000
SLOW_STEP_S = 1.0


def sum_squares() -> int:
    return sum(i * i for i in range(SQUARES))
