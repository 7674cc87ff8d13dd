"""Waits for requests that transfer a large value, whose duration depends on the speed of the network.

No fixed timeout suits both a slow link and a frozen peer. The client therefore waits as long as the peer keeps
answering other requests.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from quorate.client.protocol.messages import ClientResponse
from quorate.client.transport.backend import Backend

PROBE_INTERVAL_S = 1.0


async def watch_transfer(
    backend: Backend,
    transfer: Callable[[], Awaitable[ClientResponse]],
    probe: Callable[[float], Awaitable[object]],
    timeout_s: float,
    on_progress: Callable[[float], None],
) -> ClientResponse:
    """Run `transfer` in the background and return its response, for as long as the peer shows that it is alive.

    `probe` sends a small request to the same peer, with the timeout that it is given. Once no probe has succeeded for
    `timeout_s`, the transfer is cancelled and `TimeoutError` is raised. After each successful probe, `on_progress`
    receives the seconds since the previous one, by which the caller extends the request's deadline.
    """
    results: list[ClientResponse] = []
    errors: list[Exception] = []
    ended = backend.signal()
    answered_at = backend.now()
    interval_s = min(PROBE_INTERVAL_S, timeout_s / 4)

    async def run() -> None:
        """Run the transfer, store its response or error for `watch_transfer`, and wake that function."""
        try:
            results.append(await transfer())
        except Exception as error:  # noqa: BLE001 - the caller raises it
            errors.append(error)
        finally:
            ended.set()

    task = backend.spawn(run)
    try:
        while backend.now() < answered_at + timeout_s:
            if await backend.wait(ended, interval_s):
                break
            with suppress(OSError):
                remaining_s = answered_at + timeout_s - backend.now()
                await probe(max(interval_s, remaining_s))
                on_progress(backend.now() - answered_at)
                answered_at = backend.now()
    except BaseException:
        # A streamed response may have arrived during a probe, and the interrupted caller will never read it.
        if results and results[0].stream is not None:
            results[0].stream.close()
        raise
    finally:
        await backend.cancel([task])
    if results:
        return results[0]
    raise errors[0] if errors else TimeoutError()
