"""Share task defaults through a named task config.

Run with `python -m examples.guide.configs examples/guide/cluster.yaml a`.
"""

import sys
from typing import Any

import quorate


@quorate.task("guide.total")
def total(day: str) -> str:
    return f"the total of {day}"


HANDLERS = [total]


def out_of_range(client: quorate.Client) -> str:
    try:
        client.configs.set("nightly", retries=11)
    except quorate.RequestRejectedError as error:
        return str(error)
    return "accepted"


def run(client: quorate.Client) -> dict[str, Any]:
    client.configs.set("nightly", max_parallel=4, timeout=600, retries=3)
    before = client.options(config="nightly").submit(total, "monday").info()
    client.configs.set("nightly", max_parallel=4, timeout=900, retries=3)
    after = client.options(config="nightly").submit(total, "tuesday").info()
    own = client.options(config="nightly", timeout=5).submit(total, "wednesday").info()
    return {
        "timeouts": (before.timeout, after.timeout, own.timeout),
        "retries": after.retry and after.retry.max,
        "refused": out_of_range(client),
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
