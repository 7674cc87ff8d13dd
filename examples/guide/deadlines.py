"""Limit a task's time with deadlines and a total timeout.

Run with `python -m examples.guide.deadlines examples/guide/cluster.yaml a`.
"""

import sys
from datetime import UTC, datetime, timedelta
from typing import Any

import quorate


@quorate.task("guide.always_fail", retry=quorate.Retry(max=100, schedule=(0.1,)))
def always_fail() -> None:
    """Fail on every attempt."""
    raise ConnectionError("not yet")


@quorate.task("guide.wait_for_cancel")
def wait_for_cancel() -> str:
    """Run until the task is cancelled."""
    quorate.current().cancelled.wait(30)
    return "stopped"


HANDLERS = (always_fail, wait_for_cancel)


def run(client: quorate.Client) -> dict[str, Any]:
    soon = datetime.now(UTC) + timedelta(seconds=1)
    late = client.options(deadline=soon, at_deadline="cancel").submit(wait_for_cancel)
    urgent = client.options(deadline=soon, at_deadline="escalate", held=True).submit("builtin.noop")
    timed_out = client.options(total_timeout=2).submit(always_fail)
    cancelled, failed = late.exception(timeout=30), timed_out.exception(timeout=30)
    return {
        "deadline": (type(cancelled).__name__, late.info().reason),
        "total timeout": (type(failed).__name__, (error := timed_out.info().error) and error.type),
        "escalated": urgent.info().priority,
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
