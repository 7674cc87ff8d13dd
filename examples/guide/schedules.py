"""Tasks that come again and again: `docs/guide/recurring.md` explains this program.

python -m examples.guide.schedules examples/guide/cluster.yaml a
"""

import sys
from typing import Any

import quorate


@quorate.task("guide.report")
def report(shop: str) -> str:
    """A recurring task is an ordinary one."""
    return f"the report of {shop}"


HANDLERS = (report,)


def run(client: quorate.Client) -> dict[str, Any]:
    """A nightly report, looked at and triggered; and one every second that is left to itself for a moment."""
    client.schedules.set("nightly", "30 2 * * *", report.request("Berlin"), zone="Europe/Berlin", overlap="skip")
    coming = client.schedules.next("nightly", 366)
    now = client.schedules.trigger("nightly")
    assert now is not None
    done = now.result(timeout=30)

    client.schedules.set("often", "every 1s", report.request("Paris"))
    while client.schedules.get("often").fired < 2:
        client.submit("builtin.sleep", seconds=0.2).result(timeout=30)
    paused = client.schedules.pause("often")
    client.schedules.remove("often")
    return {
        "every night at": sorted({one.local[11:16] for one in coming}),
        "odd nights": [one.note for one in coming if one.note],
        "triggered": done,
        "fired": paused.fired >= 2,
        "paused": (paused.paused, paused.next),
        "left": [one.name for one in client.schedules.list()],
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for what, value in run(client).items():
            print(f"{what}: {value}")


if __name__ == "__main__":
    main()
