"""A fault in progress, and the resolution of roles such as `leader` to peer IDs."""

from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Self, TypeVar

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.scenario.streams import FAULT_STREAMS
from quorate.netsim.world.cluster import SimCluster
from quorate.netsim.world.network import SimLink

T = TypeVar("T")


class InjectedFault:
    """A fault that has been injected into a simulated cluster.

    It ends when its `with` block exits, its duration elapses, `end` is called, or the cluster is healed.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_over = False
        """Whether the fault has ended."""
        self._undo: list[Callable[[], object]] = []

    def end(self) -> None:
        """End the fault now. Further calls do nothing."""
        self.is_over = True
        while self._undo:
            self._undo.pop(0)()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.end()

    def __repr__(self) -> str:
        return f"<{self.name}{', over' if self.is_over else ''}>"


class ActiveFault(InjectedFault):
    """One injection of a fault, as the function that implements it sees it.

    Attributes:
        targets: The peers in `Fault.on` when the fault started. The default is all peers.
        other_side: The peers in `Fault.to` that are not targets. The default is all other peers.
        took_effect: Whether the fault found anything to act on. `on_end` sets it, and so must a fault with no undo.
        down: The peers that this fault keeps from restarting.
    """

    def __init__(self, world: SimCluster, spec: Fault, number: int) -> None:
        super().__init__(f"{spec.do} of {', '.join(spec.on)}")
        self.world = world
        self.spec = spec
        label = FAULT_STREAMS.get(spec.do, spec.do)
        self.rng = world.stream(f"fault {spec.at!r} {label} {','.join(spec.on)} {','.join(spec.to)}")
        self.targets = resolve_peers(world, spec.on or ("all",))
        self.hosts = [world.all_hosts[peer] for peer in self.targets]
        named = resolve_peers(world, spec.to or ("others",), self.targets)
        self.other_side = [peer for peer in named if peer not in self.targets]
        self.took_effect = False
        self.down: list[PeerId] = []
        self._number = number
        self._undo.append(partial(self.trace, "fault_over"))

    def links(self) -> list[SimLink]:
        """Return the links from the targets to the other side."""
        links = self.world.network.links
        return [links[a, b] for a in self.targets for b in self.other_side if (a, b) in links]

    def live_peers(self) -> list[Peer]:
        return [peer for peer in self.world.live_peers() if peer.id in self.targets]

    def amount_or(self, default: float) -> float:
        return float(self.spec.amount) if isinstance(self.spec.amount, int | float) else default

    def duration_or(self, default: float) -> float:
        return default if self.spec.for_s is None else self.spec.for_s

    def on_end(self, undo: Callable[..., object], *args: Any) -> None:
        """Call a function when the fault ends. The functions are called in the order of their registration."""
        self.took_effect = True
        self._undo.append(partial(undo, *args))

    def add(self, effects: list[T], effect: T) -> None:
        """Keep an item in a list until the fault ends."""
        effects.append(effect)
        self.on_end(effects.remove, effect)

    def keep_down(self, peer: PeerId) -> None:
        """Prevent the restart of a peer until `restart` is called or the fault ends."""
        self.world.keep_down(peer)
        self.down.append(peer)
        self.on_end(self.restart, peer)

    def restart(self, peer: PeerId) -> None:
        if peer in self.down:
            self.down.remove(peer)
            self.world.allow_restart(peer)

    def trace(self, event: str) -> None:
        spec = self.spec
        optional = {"on": ", ".join(spec.on), "to": ", ".join(spec.to), "amount": spec.amount, "when": spec.when}
        fields = {name: value for name, value in optional.items() if value is not None and value != ""}
        self.world.record(event, "", n=self._number, do=spec.do, **fields)


def resolve_peers(world: SimCluster, names: tuple[str, ...], targets: Collection[PeerId] = ()) -> list[PeerId]:
    """Convert peer IDs and role names, such as `leader`, to a sorted list of distinct peer IDs.

    The role `follower` selects one running peer, and `others` all peers that are not in `targets`. The name of a
    worker selects its current process, if it has one. Only the `others` beside some targets include workers.
    """
    workers = [host.id for host in world.all_hosts.values() if host.is_temporary and host.peer is not None]
    leader = world.leader()
    roles = {
        "leader": [] if leader is None else [leader.id],
        "follower": [peer.id for peer in world.live_peers() if peer is not leader][:1],
        "all": list(world.ids),
        "others": [peer for peer in (*world.ids, *(workers if targets else ())) if peer not in targets],
        **{peer.partition(".")[0]: [peer] for peer in workers},
    }
    return [peer for peer in (*world.ids, *workers) if any(peer in roles.get(name, [name]) for name in names)]
