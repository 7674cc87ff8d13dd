"""The handlers of the tracing tests."""

import asyncio
import logging
import os
import signal
from concurrent.futures import ThreadPoolExecutor

from opentelemetry import trace

import quorate


@quorate.task("traced.order", retry=quorate.Retry(max=1, schedule=[0.05]))
def order() -> None:
    context = quorate.current()
    if context.attempt == 1:
        raise ValueError("card declined \udc80")
    with trace.get_tracer("shop").start_as_current_span("charge card"):
        logging.getLogger("shop").info("standard record")
    context.log.info("structured record")
    context.submit("traced.leaf")
    context.submit_detached("builtin.noop")
    with ThreadPoolExecutor(1) as threads:
        threads.submit(context.submit, "builtin.echo").result()


@quorate.task("traced.leaf")
async def leaf(item: int = 0) -> int:
    await asyncio.sleep(0)
    return item


@quorate.task("traced.reject")
def reject() -> None:
    raise quorate.Fail("out of stock")


@quorate.task("traced.snooze")
def snooze() -> None:
    if quorate.current().attempt == 1:
        raise quorate.Snooze(0.01)


@quorate.task("traced.hang")
def hang() -> None:
    context = quorate.current()
    if context.attempt == 1:
        context.sleep(600)


@quorate.task("traced.crash")
def crash() -> None:
    if quorate.current().attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)


resume = quorate.Signal("resume", bool)


@quorate.step("traced.step")
def step() -> None:
    trace.get_tracer("shop").start_span("query").end()


@quorate.workflow("traced.flow")
def flow() -> None:
    step()
    resume.get()
    quorate.current().submit_detached("traced.leaf")
