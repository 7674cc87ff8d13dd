"""The Celery application. Late acknowledgement gives it the at-least-once delivery that the other systems have."""

import os

from celery import Celery

from bench.rivals.apps.work import REDIS_URL_VARIABLE, TASK_NUMBERS, sum_squares

REDIS_URL = os.environ[REDIS_URL_VARIABLE]

app = Celery("bench", broker=f"{REDIS_URL}/0", backend=f"{REDIS_URL}/1")
app.conf.task_acks_late = True


@app.task
def noop(_argument: object = None) -> int:
    return 1


@app.task
def number_in_process(_argument: object = None) -> int:
    return next(TASK_NUMBERS)


@app.task
def cpu(_argument: object = None) -> int:
    return sum_squares()
