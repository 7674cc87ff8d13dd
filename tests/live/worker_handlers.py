"""The application of the tests of workers."""

import quorate
from tests.live.gated_handlers import blocking

__all__ = ["blocking"]


@quorate.task("measure")
def measure(text: str) -> str:
    return f"{len(text)}:" + text


@quorate.task("forward")
def forward(key: str) -> None:
    measure.options(key=key).submit(key)


@quorate.workflow("double")
def double(text: str) -> str:
    return measure.submit(text).result() + measure.submit(text).result()
