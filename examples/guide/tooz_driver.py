"""Coordination through tooz, OpenStack's library: `docs/guide/tooz.md` explains this program.

python -m examples.guide.tooz_driver examples/guide/cluster.yaml a
"""

import sys

from tooz.coordination import CoordinationDriver, LeaderElected, get_coordinator

import quorate

GROUP = b"conductors"


def join(url: str, name: bytes, zone: str, elected: list[LeaderElected]) -> CoordinationDriver:
    def leads(event: LeaderElected) -> None:
        elected.append(event)

    coordinator = get_coordinator(url, name)
    coordinator.start(start_heart=True)
    coordinator.join_group_create(GROUP, {"zone": zone})
    coordinator.watch_elected_as_leader(GROUP, leads)
    coordinator.run_watchers()  # and again every few seconds: it leads when nobody else does
    return coordinator


def run(url: str) -> dict[str, object]:
    elected: list[LeaderElected] = []
    one, two = join(url, b"host-1", "a", elected), join(url, b"host-2", "b", elected)
    told: dict[str, object] = {"members": one.get_members_with_capabilities(GROUP).get()}
    told["leader"] = two.get_leader(GROUP).get()
    with one.get_lock(b"migration"):
        told["the other got the lock"] = two.get_lock(b"migration").acquire(blocking=False)
    one.stop()
    two.run_watchers()
    told["elected"] = [event.member_id for event in elected]
    two.stop()
    return told


def main() -> None:
    file, peer_id = sys.argv[1:]
    with quorate.Peer(file, peer_id, []) as peer:
        for what, value in run(peer.url.replace("http://", "quorate://")).items():
            print(f"{what}: {value}")


if __name__ == "__main__":
    main()
