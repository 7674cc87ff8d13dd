"""Clients that submit, read, signal and cancel tasks on random peers and record every response.

Invariants:
- A submission with an unknown outcome is retried with the same key. After a rejection the client sometimes gives up, so
  that some keys are only ever rejected.
- A client has one request in flight. After an unknown outcome it takes a new process ID in the recorded history,
  because the old request may still take effect.
"""

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Callable, Mapping
from typing import Any

from quorate.netsim.live.evidence import (
    CANCEL,
    DONE,
    GET,
    ORDER,
    REFUSED,
    REQUEST_CANCEL,
    SIGNAL,
    SIGNAL_NAME,
    SIGNALS,
    SUBMIT,
    UNKNOWN,
    RecordedRequest,
)
from quorate.netsim.live.http_client import PeerHttpClient, PeerResponse

DEADLINE_S = 3.0
MAX_TRIES = 8
RETRY_DELAY_S = (0.05, 0.4)
"""Range of the delay before a retry."""
GIVE_UP_PROBABILITY = 0.3
REPEAT_PROBABILITY = 0.2
CANCEL_PROBABILITY = 0.25
"""The fraction of workflows that their client cancels after it has sent the signals."""
OPERATION_WEIGHTS = {SUBMIT: 0.6, GET: 0.3, CANCEL: 0.1}

TaskFactory = Callable[[random.Random, str], Mapping[str, Any]]
"""A function that takes a random number generator and an idempotency key, and returns a task request.

The caller adds the `key` field to the request.
"""


class TaskWorkload:
    """Runs `count` clients at a combined `rate` in requests per second. Every key starts with `prefix`."""

    def __init__(
        self, http: PeerHttpClient, seed: int, count: int, rate: float, prefix: str, make_task: TaskFactory
    ) -> None:
        self.requests: list[RecordedRequest] = []
        self.entry_peers = http.peers
        """The peers that the clients send requests to."""
        self._http = http
        self._prefix = prefix
        self._make_task = make_task
        self._pause_s = count / rate
        self._rngs = [random.Random(f"live client {seed} {number}") for number in range(count)]
        self._counts = [itertools.count() for _ in range(count)]
        self._processes = itertools.count()
        self._stopped = asyncio.Event()
        self._acknowledged: list[tuple[str, str]] = []
        """The key and task ID of every acknowledged submission."""
        self._workflows: set[str] = set()

    def stop(self) -> None:
        """Let in-flight requests finish and start no new ones."""
        self._stopped.set()

    async def run(self) -> None:
        """Run until stopped. On cancellation, in-flight requests are recorded with an unknown outcome.

        A stopped workload can run again, and then continues with new keys.
        """
        async with asyncio.TaskGroup() as group:
            for number, rng in enumerate(self._rngs):
                group.create_task(self._client(number, rng))
        self._stopped.clear()

    async def _client(self, number: int, rng: random.Random) -> None:
        process = next(self._processes)
        for count in self._counts[number]:
            await self._pause(rng.expovariate(1 / self._pause_s))
            if self._stopped.is_set():
                return
            (action,) = rng.choices(list(OPERATION_WEIGHTS), list(OPERATION_WEIGHTS.values()))
            if action == SUBMIT or not self._acknowledged:
                process = await self._submit(process, rng, f"{self._prefix}{number}-{count}")
            else:
                # Favour recent tasks.
                key, task = self._acknowledged[-1 - int(len(self._acknowledged) * rng.random() ** 3)]
                action = REQUEST_CANCEL if action == CANCEL and task in self._workflows else action
                request = await self._request(process, rng, action, key, task, None)
                process = self._next_process(process, request)

    async def _submit(self, process: int, rng: random.Random, key: str) -> int:
        body = {**self._make_task(rng, key), "key": key}
        for _ in range(MAX_TRIES):
            request = await self._request(process, rng, SUBMIT, key, "", body)
            process = self._next_process(process, request)
            if request.outcome == DONE:
                self._acknowledged.append((key, request.task))
                if body["handler"] == ORDER:
                    self._workflows.add(request.task)
                    await self._send_signals(process, rng, key, request.task)
                    if rng.random() < CANCEL_PROBABILITY:
                        await self._request(next(self._processes), rng, REQUEST_CANCEL, key, request.task, None)
                return process
            if request.outcome == REFUSED and rng.random() < GIVE_UP_PROBABILITY:
                return process
            await self._pause(rng.uniform(*RETRY_DELAY_S))
            if self._stopped.is_set():
                break
        return process

    async def _send_signals(self, process: int, rng: random.Random, key: str, task: str) -> None:
        """Send the signals in order. Repeat each until it is acknowledged, and sometimes after that too."""
        value = 1
        for _ in range(MAX_TRIES):
            request = await self._request(process, rng, SIGNAL, f"{key}/{value}", task, {"value": value})
            value += request.outcome == DONE and rng.random() > REPEAT_PROBABILITY
            if value > SIGNALS or request.status == 409 or self._stopped.is_set():
                return
            await self._pause(rng.uniform(*RETRY_DELAY_S))

    async def _pause(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), seconds)

    def _next_process(self, process: int, request: RecordedRequest) -> int:
        return next(self._processes) if request.outcome == UNKNOWN or request.action == REQUEST_CANCEL else process

    async def _request(
        self, process: int, rng: random.Random, action: str, key: str, task: str, body: object
    ) -> RecordedRequest:
        via = rng.choice(self.entry_peers)
        invoked_ns = time.monotonic_ns()
        response = PeerResponse(0, UNKNOWN, "the run ended before a response arrived")
        try:
            response = await self._send(via, action, key, task, body)
        finally:
            # The response to a repeated signal is the first one, so it says nothing about the task's state.
            is_current = response.outcome == DONE and action != SIGNAL
            data = response.body if is_current and isinstance(response.body, dict) else {}
            request = RecordedRequest(
                process=process,
                via=via,
                action=action,
                key=key,
                invoked_ns=invoked_ns,
                ended_ns=time.monotonic_ns(),
                outcome=response.outcome,
                status=response.status,
                task=str(data.get("id", task)),
                state=str(data.get("state", "")),
                fence=int(data.get("fence", 0)),
                error="" if response.outcome == DONE else response.error_text,
            )
            self.requests.append(request)
        return request

    async def _send(self, via: str, action: str, key: str, task: str, body: object) -> PeerResponse:
        if action == SUBMIT:
            return await self._http.request(via, "POST", "/v1/tasks", body, timeout_s=DEADLINE_S)
        if action == SIGNAL:
            path = f"/v1/tasks/{task}/signals/{SIGNAL_NAME}"
            return await self._http.request(via, "POST", path, body, timeout_s=DEADLINE_S, key=key)
        if action in (CANCEL, REQUEST_CANCEL):
            return await self._http.request(via, "POST", f"/v1/tasks/{task}/cancel", timeout_s=DEADLINE_S)
        return await self._http.request(via, "GET", f"/v1/tasks/{task}", timeout_s=DEADLINE_S)
