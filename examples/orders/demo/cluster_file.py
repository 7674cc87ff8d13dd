"""The demo's cluster file: three peers on this machine, on ports that are free now."""

from pathlib import Path

import msgspec
import yaml

from quorate.netsim.live.network.ports import free_ports

PEERS = ("a", "b", "c")
# Enough threads that a kill cuts many steps short, few enough that two cores also have time for the cluster.
WORKERS = {"min": 8, "max": 10}


class DemoPeer(msgspec.Struct, frozen=True):
    """Where one peer is found."""

    id: str
    raft: str
    http: str
    data: Path


def allocate_peers(folder: Path) -> tuple[DemoPeer, ...]:
    """A place per peer, on free loopback ports, with its data below `folder`."""
    ports = free_ports(2 * len(PEERS))
    return tuple(
        DemoPeer(id=peer, raft=f"127.0.0.1:{raft}", http=f"127.0.0.1:{http}", data=folder / "data" / peer)
        for peer, raft, http in zip(PEERS, ports[: len(PEERS)], ports[len(PEERS) :], strict=True)
    )


def write_cluster_file(path: Path, places: tuple[DemoPeer, ...]) -> None:
    content = {
        "cluster": "orders-demo",
        "peers": [
            {"id": place.id, "raft": place.raft, "http": place.http, "data": str(place.data)} for place in places
        ],
        "modules": ["examples.orders.handlers"],
        "workers": WORKERS,
    }
    path.write_text(yaml.safe_dump(content, sort_keys=False), encoding="utf-8")
