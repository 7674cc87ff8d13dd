"""The Dramatiq application, which stores its results in Redis."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from bench.rivals.apps.work import REDIS_URL_VARIABLE, sum_squares

REDIS_URL = os.environ[REDIS_URL_VARIABLE]

broker = RedisBroker(url=f"{REDIS_URL}/0")
broker.add_middleware(Results(backend=RedisBackend(url=f"{REDIS_URL}/1")))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def noop(_argument: object = None) -> int:
    return 1


@dramatiq.actor(store_results=True)
def cpu(_argument: object = None) -> int:
    return sum_squares()
