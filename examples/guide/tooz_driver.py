"""Use Quorate as a backend for tooz, OpenStack's coordination library.

Run with `python -m examples.guide.tooz_driver examples/guide/cluster.yaml a`.
"""

import sys

from tooz.coordination import CoordinationDriver, LeaderElected, get_coordinator

import quorate

GROUP = b"conductors"


def join(url: str, name: bytes, zone: str, elected: list[LeaderElected]) -> CoordinationDriver:
    def on_elected(event: LeaderElected) -> None:
        elected.append(event)

    coordinator = get_coordinator(url, name)
    coordinator.start(start_heart=True)
    coordinator.join_group_create(GROUP, {"zone": zone})
    coordinator.watch_elected_as_leader(GROUP, on_elected)
    coordinator.run_watchers()  # Call this every few seconds to take part in the election.
    return coordinator


def run(url: str) -> dict[str, object]:
    elected: list[LeaderElected] = []
    first, second = join(url, b"host-1", "a", elected), join(url, b"host-2", "b", elected)
    results: dict[str, object] = {"members": first.get_members_with_capabilities(GROUP).get()}
    results["leader"] = second.get_leader(GROUP).get()
    with first.get_lock(b"migration"):
        results["the other got the lock"] = second.get_lock(b"migration").acquire(blocking=False)
    first.stop()
    second.run_watchers()
    results["elected"] = [event.member_id for event in elected]
    second.stop()
    return results


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, []) as peer:
        for label, value in run(peer.url.replace("http://", "quorate://")).items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
