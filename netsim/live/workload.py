"""Clients: they submit with keys, look and cancel, on every peer, and keep what they were told.

Laws
- What was unknown is repeated with the same key, mostly on another peer; a client that was refused tries again or gives
  up, so that there are keys of which every try was refused.
- A client asks one thing at a time. After an unknown outcome its next request is that of a new process, as the old one
  may still be under way.
"""

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Callable, Mapping
from typing import Any

from quorate.netsim.live.checks.evidence import CANCEL, LOOK, SUBMIT, RecordedRequest
from quorate.netsim.live.cluster.http_client import DONE, REFUSED, UNKNOWN, PeerHttpClient, PeerResponse

DEADLINE_S = 3.0
MAX_TRIES = 8
RETRY_DELAY_S = (0.05, 0.4)
"""Before a try is repeated."""
GIVE_UP_PROBABILITY = 0.3
OPERATION_WEIGHTS = ((SUBMIT, 0.6), (LOOK, 0.3), (CANCEL, 0.1))

TaskFactory = Callable[[random.Random, str], Mapping[str, Any]]
"""(chance, key) -> the task object to submit, without its key."""


class TaskWorkload:
    """rate: requests a second, of all `count` clients together. prefix: of every key."""

    def __init__(
        self, asking: PeerHttpClient, seed: int, count: int, rate: float, prefix: str, make: TaskFactory
    ) -> None:
        self.requests: list[RecordedRequest] = []
        self._http = asking
        self._prefix = prefix
        self._make_task = make
        self._pause_s = count / rate
        self._rngs = [random.Random(f"live client {seed} {number}") for number in range(count)]
        self._processes = itertools.count()
        self._stopped = asyncio.Event()
        self._acknowledged: list[tuple[str, str]] = []
        """(key, task) of what was acknowledged to anybody."""

    def stop(self) -> None:
        """What is under way is brought to its end, nothing new is begun."""
        self._stopped.set()

    async def run(self) -> None:
        """Until stopped. Cancelled, what is under way is kept as unknown."""
        async with asyncio.TaskGroup() as group:
            for number, chance in enumerate(self._rngs):
                group.create_task(self._client(number, chance))

    async def _client(self, number: int, chance: random.Random) -> None:
        process = next(self._processes)
        for count in itertools.count():
            await self._pause(chance.expovariate(1 / self._pause_s))
            if self._stopped.is_set():
                return
            (do,) = chance.choices([do for do, _ in OPERATION_WEIGHTS], [share for _, share in OPERATION_WEIGHTS])
            if do == SUBMIT or not self._acknowledged:
                process = await self._submit(process, chance, f"{self._prefix}{number}-{count}")
            else:
                key, task = self._acknowledged[
                    -1 - int(len(self._acknowledged) * chance.random() ** 3)
                ]  # mostly a recent one
                request = await self._request(process, chance, do, key, task, None)
                process = self._next_process(process, request)

    async def _submit(self, process: int, chance: random.Random, key: str) -> int:
        body = {**self._make_task(chance, key), "key": key}
        for _ in range(MAX_TRIES):
            request = await self._request(process, chance, SUBMIT, key, "", body)
            process = self._next_process(process, request)
            if request.outcome == DONE:
                self._acknowledged.append((key, request.task))
                return process
            if request.outcome == REFUSED and chance.random() < GIVE_UP_PROBABILITY:
                return process
            await self._pause(chance.uniform(*RETRY_DELAY_S))
            if self._stopped.is_set():
                return process
        return process

    async def _pause(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), seconds)

    def _next_process(self, process: int, request: RecordedRequest) -> int:
        return next(self._processes) if request.outcome == UNKNOWN else process

    async def _request(
        self, process: int, chance: random.Random, do: str, key: str, task: str, body: object
    ) -> RecordedRequest:
        via = chance.choice(self._http.peers)
        invoked_ns = time.monotonic_ns()
        answer = PeerResponse(0, UNKNOWN, "the run ended before an answer came", 0.0)
        try:
            answer = await self._send(via, do, task, body)
        finally:
            told = answer.body if answer.outcome == DONE and isinstance(answer.body, dict) else {}
            request = RecordedRequest(
                process=process,
                via=via,
                do=do,
                key=key,
                invoked_ns=invoked_ns,
                ended_ns=time.monotonic_ns(),
                outcome=answer.outcome,
                status=answer.status,
                task=str(told.get("id", task)),
                state=str(told.get("state", "")),
                fence=int(told.get("fence", 0)),
                words="" if answer.outcome == DONE else answer.error_text,
            )
            self.requests.append(request)
        return request

    async def _send(self, via: str, do: str, task: str, body: object) -> PeerResponse:
        if do == SUBMIT:
            return await self._http.request(via, "POST", "/v1/tasks", body, timeout_s=DEADLINE_S)
        if do == CANCEL:
            return await self._http.request(via, "POST", f"/v1/tasks/{task}/cancel", timeout_s=DEADLINE_S)
        return await self._http.request(via, "GET", f"/v1/tasks/{task}", timeout_s=DEADLINE_S)
