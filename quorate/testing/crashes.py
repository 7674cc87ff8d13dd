"""The crash points of a simulated test: before and after each external effect and each commit of an attempt.

Invariant: points are numbered in the order in which a run reaches them. A run is deterministic, so a second run with
the same seed reaches the same points up to the one at which it crashes.
"""

import math
import os
import traceback

from quorate.consensus.protocol.commands import SaveCheckpoint
from quorate.consensus.protocol.commands.workflows import AppendJournal
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.journal import Called, Ended, Record
from quorate.scheduling.model.task import Attempt, State

RECOVERY_S = 5.0
"""No wait of the test times out within this many virtual seconds after the crash."""
PACKAGE_DIRECTORY = os.path.dirname(os.path.dirname(__file__)) + os.sep


class CrashPoints:
    """Counts the crash points, and crashes the executing peer at the one that `target` selects."""

    def __init__(self, world: World) -> None:
        self.count = 0
        self.target = 0
        self.crash = ""
        """A description of the crash, once it has happened."""
        self.recovers_at = -math.inf
        self._is_recovering = False
        self._world = world
        self._outcomes: list[tuple[SimHost, int, Attempt, str]] = []
        """The reported outcomes that their peer has not applied yet, with its boot ID."""
        self._calls: dict[str, Called] = {}
        world.watchers.append(self._find_applied_outcomes)

    def reach(self, peer: str, where: str) -> bool:
        """Pass a crash point, and return whether the peer crashed. It restarts at once."""
        world = self._world
        self.count += 1
        if self.count != self.target or world.running(peer) is None:
            return False
        self.crash = f"peer {peer} crashed {where}"
        self.recovers_at = world.now + RECOVERY_S
        world.record("crash_point", peer, text=f"crash point {self.count}: {self.crash}")
        world.injected["kill"] += 1
        world.kill(peer)
        world.start(peer)
        self._is_recovering = True
        return True

    def await_recovery(self) -> None:
        """Let the peers elect a leader and catch up after the crash, because the test expects a working cluster."""
        world = self._world

        def has_recovered() -> bool:
            return world.leader() is not None and all(host.has_lease for host in world.live())

        if self._is_recovering:
            self._is_recovering = False
            world.run_until(has_recovered, RECOVERY_S)

    def expect_commit(self, host: SimHost, attempt: Attempt, outcome: str) -> None:
        """Pass the crash point after an outcome once the attempt's peer has applied that outcome."""
        self._outcomes.append((host, host.boot_id, attempt, outcome))

    def _find_applied_outcomes(self, host: SimHost) -> None:
        for item in [item for item in self._outcomes if item[0] is host]:
            _, boot_id, attempt, outcome = item
            task = host.peer.find(attempt.task) if host.peer is not None else None
            if task is None or task.state != State.RUNNING or task.fence != attempt.fence:
                self._outcomes.remove(item)
                if host.boot_id == boot_id:
                    self._world.after(0.0, self.reach, host.id, f"after {outcome}")

    def describe_write(self, request: object) -> str:
        """Describe a handler's request to its peer, or return "" if it is not a crash point."""
        if isinstance(request, AppendJournal):
            records = "; ".join(map(self._describe_record, request.records))
            return f"the commit of the journal write [{records}]" if records else ""
        return "the commit of a checkpoint" if isinstance(request, SaveCheckpoint) else ""

    def _describe_record(self, record: Record) -> str:
        if isinstance(record, Called):
            self._calls[record.call] = record
        elif not isinstance(record, Ended) or record.call not in self._calls:
            return str(record.__struct_config__.tag).replace("_", " ")
        call = self._calls[record.call]
        return f"{'start' if call is record else 'end'} of {call.kind} {call.name} at {call.line}"


def calling_line() -> str:
    """Return the innermost place on the stack that is outside Quorate, as `file:line`."""
    frames = ((frame.f_code.co_filename, line) for frame, line in traceback.walk_stack(None))
    return next(
        (f"{os.path.basename(file)}:{line}" for file, line in frames if not file.startswith(PACKAGE_DIRECTORY)), ""
    )
