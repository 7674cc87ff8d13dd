"""The Restate application, which each handler process serves under service names of its own.

Where Restate has several ways to write a workflow, this module uses the one with the least overhead.

Usage: python -m bench.rivals.apps.restate_app NAME PORT THREADS
"""

import asyncio
import logging
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import restate
import uvloop

from bench.rivals.apps.work import SLOW_STEP_S

NAME, PORT, THREADS = sys.argv[1:]

service = restate.Service(NAME)
# By default, Restate suspends a workflow that has waited for a minute, and its signal then causes a replay. The other
# systems keep a waiting workflow in memory, and their turns can take longer than that.
signalled = restate.Workflow(f"{NAME}_signalled", inactivity_timeout=timedelta(hours=1))


@service.handler()
async def noop(_context: restate.Context, _argument: object = None) -> int:
    return 1


async def increment(number: int) -> int:
    """Restate would pass a synchronous function to another thread, unlike the other systems."""
    return number + 1


async def increment_slowly(number: int) -> int:
    await asyncio.sleep(SLOW_STEP_S)
    return number + 1


def increment_blocking(number: int) -> int:
    time.sleep(SLOW_STEP_S)
    return number + 1


async def repeat_step(context: restate.Context, step: Callable[[int], object], count: int) -> int:
    number = 0
    for _ in range(count):
        number = await context.run_typed(step.__name__, step, number=number)
    return number


@service.handler()
async def steps(context: restate.Context, count: int) -> int:
    return await repeat_step(context, increment, count)


@service.handler()
async def slow_steps(context: restate.Context, count: int) -> int:
    return await repeat_step(context, increment_slowly, count)


@service.handler()
async def blocking_steps(context: restate.Context, count: int) -> int:
    return await repeat_step(context, increment_blocking, count)


@service.handler()
async def increment_in_child(_context: restate.Context, number: int) -> int:
    return number + 1


@service.handler()
async def children(context: restate.Context, count: int) -> int:
    number = 0
    for _ in range(count):
        number = await context.service_call(increment_in_child, number)
    return number


@signalled.main()
async def steps_then_signal(context: restate.WorkflowContext, count: int) -> int:
    """Wait for an awakeable, which a client resolves directly. A promise would need a second invocation."""
    total = await repeat_step(context, increment, count)
    awakeable_id, value = context.awakeable(type_hint=int)
    context.set("awakeable", awakeable_id)
    return total + int(await value)


@signalled.handler()
async def get_awakeable(context: restate.WorkflowSharedContext) -> str:
    """Return the ID of the awakeable, which is empty until the workflow waits for it."""
    return await context.get("awakeable", type_hint=str) or ""


async def serve() -> None:
    # Synchronous steps run in the default executor, which has only six threads on two cores.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(int(THREADS)))
    await restate.serve(restate.app([service, signalled]), host="127.0.0.1", port=int(PORT))


if __name__ == "__main__":
    logging.disable(logging.INFO)  # Uvicorn would log each invocation.
    uvloop.run(serve())
