"""Run tasks on cron and interval schedules.

Run with `python -m examples.guide.schedules examples/guide/cluster.yaml a`.
"""

import sys
from typing import Any

import quorate


@quorate.task("guide.report")
def report(shop: str) -> str:
    """Build a report. Schedules use ordinary handlers."""
    return f"the report of {shop}"


HANDLERS = (report,)


def run(client: quorate.Client) -> dict[str, Any]:
    """Preview and trigger a nightly schedule, then let an interval schedule fire twice."""
    client.schedules.set("nightly", "30 2 * * *", report.request("Berlin"), zone="Europe/Berlin", overlap="skip")
    upcoming = client.schedules.next("nightly", 366)
    now = client.schedules.trigger("nightly")
    assert now is not None
    done = now.result(timeout=30)

    client.schedules.set("often", "every 1s", report.request("Paris"))
    while client.schedules.get("often").fired < 2:
        client.submit("builtin.sleep", seconds=0.2).result(timeout=30)
    paused = client.schedules.pause("often")
    client.schedules.delete("often")
    return {
        "every night at": sorted({f"{item.local:%H:%M}" for item in upcoming}),
        "daylight-saving changes": [item.note for item in upcoming if item.note],
        "triggered": done,
        "fired": paused.fired >= 2,
        "paused": (paused.paused, paused.next),
        "left": [item.name for item in client.schedules.list()],
    }


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, HANDLERS) as peer, quorate.Client([peer.url]) as client:
        for label, value in run(client).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
