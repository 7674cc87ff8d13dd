"""Hostile workflows, which run beside the generated programs.

Two runs of each start together, so that one is also the neighbour of the other. Each must end as it would alone.

A simulated attempt has its own thread and event loop, and a worker crashes only together with its peer. The tests in
`tests/live` cover what the attempts of a real worker share beyond that.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import quorate
from quorate.testing import Cluster
from tests.workflows.generated.observation import Difference
from tests.workflows.generated.outside import change_context, is_context_changed
from tests.workflows.generated.program import Misconduct

STEP_TIMEOUT_S = 5
NAMES = ("ada", "eve")

Body = Callable[..., Any]
"""A workflow's function. It returns its argument `name` if nothing has disturbed it."""


class HostileWorkflows:
    def __init__(self, cluster: Cluster, crash: Callable[[str], None]) -> None:
        self.differences: list[Difference] = []
        self._cluster = cluster
        self._crash = crash
        self._workflows: dict[Misconduct, Any] = {}
        self._unchecked: list[tuple[Misconduct, str, str]] = []

    def declare(self, misconducts: Iterable[Misconduct]) -> Iterator[Any]:
        """Define the workflows anew, so that nothing survives from an earlier run."""
        definitions: dict[Misconduct, Callable[[], Body]] = {
            "mutates its arguments": _mutate_arguments,
            "changes its context": _change_context,
            "blocks": _block,
            "hangs": _hang,
            "shares a semaphore": _share_semaphore,
            "crashes": self._crash_peer,
        }
        for misconduct in sorted(set(misconducts)):
            name = f"hostile.{misconduct.replace(' ', '_')}"
            self._workflows[misconduct] = quorate.workflow(name)(definitions[misconduct]())
            yield self._workflows[misconduct]

    def submit(self, misconduct: Misconduct) -> None:
        if misconduct == "crashes":
            self._cluster.when("crash", lambda effect: self._crash(effect.peer))
        handles = self._cluster.submit_many([self._workflows[misconduct].request(name) for name in NAMES])
        self._unchecked += [(misconduct, name, handle.id) for name, handle in zip(NAMES, handles, strict=True)]

    def check(self) -> None:
        while self._unchecked:
            misconduct, name, task = self._unchecked.pop()
            info = self._cluster.info(task)
            is_reported = misconduct == "shares a semaphore" and info.state == "held"
            if info.result != name and not is_reported:
                outcome = f"{info.state.value} with {info.result or info.error or info.reason}"
                self.differences.append(Difference("hostile", f"the workflow {name} that {misconduct} is {outcome}"))

    def _crash_peer(self) -> Body:
        @quorate.step
        def crash(name: str) -> str:
            self._cluster.effect("crash")
            return name

        def run(name: str) -> str:
            return crash(name)

        return run


def _mutate_arguments() -> Body:
    @quorate.step
    def spoil(names: list[str]) -> None:
        names.append("spoiled")

    def run(name: str, names: list[str] = []) -> str:  # noqa: B006 - this is the misconduct
        names.append(name)
        spoil(names)
        quorate.sleep(1)
        return " ".join(names)

    return run


def _change_context() -> Body:
    @quorate.step
    def change() -> None:
        change_context()

    @quorate.step
    async def change_async() -> None:
        change_context()

    async def run(name: str) -> str:
        was_changed = is_context_changed()
        change()
        await change_async()
        await asyncio.sleep(1)
        was_changed |= is_context_changed()
        change_context()
        return "a changed context" if was_changed else name

    return run


def _block() -> Body:
    @quorate.step(timeout=STEP_TIMEOUT_S)
    async def block() -> None:
        quorate.current().sleep(10 * STEP_TIMEOUT_S)

    return _expect_timeout(block)


def _hang() -> Body:
    @quorate.step(timeout=STEP_TIMEOUT_S)
    async def hang() -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    return _expect_timeout(hang)


def _expect_timeout(step: Callable[[], Any]) -> Body:
    async def run(name: str) -> str:
        try:
            await step()
        except TimeoutError:
            return name
        return "no timeout"

    return run


def _share_semaphore() -> Body:
    semaphore = asyncio.Semaphore(1)

    @quorate.step
    async def crawl() -> None:
        await asyncio.sleep(0.5)

    async def run(name: str) -> str:
        async with semaphore:
            await crawl()
        return name

    return run
