"""Coordinate workers with barriers, votes and token rings.

Run with `python -m examples.guide.barriers examples/guide/cluster.yaml a`.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import quorate

WORKERS = ("ann", "bob", "cem")


@quorate.task("guide.load")
def load(shard: str) -> str:
    """Load a shard and arrive at a barrier.

    The arrival commits with the task's result, so a retry cannot count twice.
    """
    quorate.current().arrive("loaded", 3)
    return shard


HANDLERS = (load,)


def wait_for_shards(client: quorate.Client) -> str:
    for shard in ("a", "b"):
        client.submit(load, shard)
    return client.barrier("loaded", 3).wait(timeout=30).state


def run_in_lockstep(client: quorate.Client) -> list[str]:
    """Make all workers finish the first step before any of them starts the second."""
    done: list[str] = []

    def work(_: str) -> None:
        barrier = client.barrier("step", len(WORKERS))
        for step in ("load", "sum"):
            done.append(step)
            barrier.wait(timeout=30)

    with ThreadPoolExecutor() as pool:
        list(pool.map(work, WORKERS))
    return done


def hold_vote(client: quorate.Client) -> str:
    vote = client.vote("release 7")
    vote.propose({"version": 7}, WORKERS, veto=["cem"])
    vote.cast("ann", "yes")
    vote.cast("cem", "no")
    return vote.result(timeout=30).state


def pass_token(client: quorate.Client) -> list[str]:
    """Show that a token ring serves workers by their position in the ring, not by the order of their requests."""
    seen: list[str] = []

    def work(name: str) -> None:
        with client.ring("round", priority=-WORKERS.index(name)):
            seen.append(name)

    ring = client.ring("round", priority=1)
    with ThreadPoolExecutor() as pool, ring:
        for name in reversed(WORKERS):
            pool.submit(work, name)
        while ring.info().waiting < len(WORKERS):
            time.sleep(0.01)
    return seen


def run(client: quorate.Client) -> dict[str, Any]:
    return {
        "steps": run_in_lockstep(client),
        "loaded": wait_for_shards(client),
        "release 7": hold_vote(client),
        "turns": pass_token(client),
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
