"""Generate a cluster file for three local peers on free ports."""

from pathlib import Path

import msgspec
import yaml

from quorate.netsim.live.network.ports import free_ports

PEERS = ("a", "b", "c")
# Enough threads for a kill to interrupt many steps, but few enough to run well on two cores.
WORKERS = {"min": 8, "max": 10}


class DemoPeer(msgspec.Struct, frozen=True):
    """A peer's addresses and data directory."""

    id: str
    raft: str
    http: str
    data: Path


def allocate_peers(directory: Path) -> tuple[DemoPeer, ...]:
    """Assign free loopback ports and a data directory to each peer."""
    ports = free_ports(2 * len(PEERS))
    return tuple(
        DemoPeer(id=peer, raft=f"127.0.0.1:{raft}", http=f"127.0.0.1:{http}", data=directory / "data" / peer)
        for peer, raft, http in zip(PEERS, ports[: len(PEERS)], ports[len(PEERS) :], strict=True)
    )


def write_cluster_file(path: Path, peers: tuple[DemoPeer, ...]) -> None:
    content = {
        "cluster": "orders-demo",
        "peers": [{"id": peer.id, "raft": peer.raft, "http": peer.http, "data": str(peer.data)} for peer in peers],
        "modules": ["examples.orders.handlers", "examples.orders.back_office"],
        "workers": WORKERS,
    }
    path.write_text(yaml.safe_dump(content, sort_keys=False), encoding="utf-8")
