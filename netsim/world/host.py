"""A simulated host. Its disk, clock and database of finished tasks survive restarts of the peer process.

Invariant: active faults are stored as counts or lists, so overlapping faults last until all of them have ended.
"""

import math
from collections.abc import Callable

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.ports import PeerId, WorkerPort, Zones, only_utc
from quorate.netsim.world.blobs import SimBlobFiles
from quorate.netsim.world.clock import SeededEntropy, VirtualClock
from quorate.netsim.world.disk import SimDisk
from quorate.netsim.world.history import SimHistory
from quorate.netsim.world.releases import CURRENT_RELEASE, FaultyPeer
from quorate.netsim.world.timeline import Timeline
from quorate.scheduling.model.declaration import Declaration

NEVER = float("inf")
PeerObservation = tuple[str, int, int, int, int]
"""A peer's role, term, commit index, applied index and configuration index."""
NOT_OBSERVED: PeerObservation = ("", -1, 0, -1, 0)


class SimHost:
    """One simulated host.

    Attributes:
        peer: The running peer, or None.
        boot_id: Increases whenever the process starts or stops. Callbacks use it to detect a restart.
    """

    def __init__(self, timeline: Timeline, peer_id: PeerId, disk_entropy: SeededEntropy) -> None:
        self.id = peer_id
        self.is_temporary = is_temporary(peer_id)
        """Whether the host runs one membership of a worker, whose peer does not use `history`."""
        self.was_told_removed = False
        """Whether a permanent peer has rejected a handshake of this worker, because it is no longer a member."""
        self.disk = SimDisk(timeline.after, disk_entropy, lambda: timeline.now)
        self.history = SimHistory(timeline.after)
        self.blobs = SimBlobFiles()
        self.clock = VirtualClock(timeline)
        self.zones: Zones = only_utc
        """The host's time zone database."""
        self.deployed: Declaration | None = None
        """The declaration that `deploy` operations have installed on this host. It survives restarts."""
        self.rates: list[float] = []
        """The speed factor from each source of clock drift. The clock's rate is their product."""
        self.release = CURRENT_RELEASE
        """The simulated release of Quorate that is installed on this host."""
        self.faulty_from = 0
        """The log index from which the faulty release applies entries wrongly."""
        self.peer: Peer | None = None
        self.work: WorkerPort | None = None
        self.boot_id = 0
        self.freezes = 0
        self.step_delays_s: list[float] = []
        """The delay that each active fault adds to every iteration of the peer's event loop."""
        self.kept_down = 0
        self.was_reverted = False
        self.armed: str | None = None
        """The failpoint at which the process will be killed, or None."""
        self.restart_after_s = 0.0
        """Seconds until the peer restarts after it has been killed at a failpoint."""
        self.loses_power = False
        """Whether a kill at a failpoint also loses unsynced writes."""
        self.step_at = NEVER
        """The time of the peer's next step (one iteration of its event loop)."""
        self.wakes_at = NEVER
        """The latest wake-up time that the peer requested."""
        self.held_inputs: list[Callable[[Peer], None]] = []
        self.startup_error: str | None = None
        """The reason why the peer rejected its data directory at the last start."""
        self.observed = NOT_OBSERVED
        """The peer's role, term and log indexes after the last iteration of its event loop."""
        self.observed_hash = b""
        """The hash of the peer's state machine after the last iteration of its event loop."""
        self.changed = False
        """Whether the last iteration of the peer's event loop changed the status stored in `observed`."""

    @property
    def live_peer(self) -> Peer:
        """The peer of a host that is known to be running."""
        assert self.peer is not None, f"peer {self.id} is not running"
        return self.peer

    @property
    def is_contained(self) -> bool:
        """Whether the faulty release runs here and has quarantined itself, so that its state is of no consequence."""
        return isinstance(self.peer, FaultyPeer) and self.peer.replica.divergence.quarantine.is_active

    @property
    def frozen(self) -> bool:
        return self.freezes > 0

    @property
    def has_lease(self) -> bool:
        """Whether the peer is running and considers its session valid."""
        return self.peer is not None and self.peer.proctor.trusted(self.peer.now())

    def update_clock_rate(self) -> None:
        self.clock.set_rate(math.prod(self.rates, start=1.0))
