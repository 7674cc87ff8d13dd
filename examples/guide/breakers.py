"""Watch a handler's circuit breaker open and close.

Run with `python -m examples.guide.breakers examples/guide/cluster.yaml a`.
"""

import sys
import threading

import quorate

GATEWAY_WORKS = threading.Event()


@quorate.task("guide.gateway", breaker=quorate.Breaker(failures=3, open_ms=500))
def gateway(order: str) -> str:
    """Call a service that fails until `GATEWAY_WORKS` is set."""
    if not GATEWAY_WORKS.is_set():
        raise ConnectionError("the gateway does not answer")
    return f"{order} is paid"


HANDLERS = (gateway,)


def run(client: quorate.Client) -> list[str | None]:
    """Trip the breaker, repair the service, and return what was observed."""
    GATEWAY_WORKS.clear()
    for n in range(3):
        client.submit(gateway, f"o-{n}").exception(timeout=30)
    waiting = client.submit(gateway, "o-3")
    seen = [client.operations.breakers()[0].state, waiting.info().reason]
    GATEWAY_WORKS.set()
    return [*seen, waiting.result(timeout=30)]


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for line in run(client):
            print(line)


if __name__ == "__main__":
    main()
