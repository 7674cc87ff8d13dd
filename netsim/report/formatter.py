"""Describe trace events in plain sentences, for both the transcript and the HTML report.

The sentences refer to a task by its idempotency key if the trace reveals that key, and otherwise by its shortened ID.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from quorate.consensus.protocol.failpoints import FAILPOINTS
from quorate.netsim.scenario.trace import TraceEvent
from quorate.netsim.world.faults.registry import FAULT_KINDS

DOWN_EVENTS = ("kill", "power", "wipe", "freeze")
UP_EVENTS = ("start", "thaw")
LINK_FAULTS = {name for name, kind in FAULT_KINDS.items() if kind.has_other_side and name != "transfer"} | {
    "bandwidth_limit"
}
"""Fault kinds that affect the links between peers."""
INSTANT_FAULTS = (
    "drop",
    "stale_frames",
    "torn_write",
    "kill_all",
    "power_all",
    "rolling_restart",
    "kill_twice",
    "transfer",
    "member",
    "revoke",
    "impostor",
    "overload",
    "kill_at",
    "power_at",
    "revert",
    "bit_rot",
    "disk_error",
)
"""Fault kinds for which reports show only the start.

The end of such a fault either changes nothing or is already shown as the restart of a peer.
"""


class FaultTargets(NamedTuple):
    """The peers that a fault affected. `to` is set only for link faults."""

    on: tuple[str, ...]
    to: tuple[str, ...]


class RoleTracker:
    """Tracks the live peers and the leader from trace events, which must be observed in order.

    They determine which peers a fault affected if it named its targets by role, such as `leader`.
    """

    def __init__(self, peers: Iterable[str]) -> None:
        self._peers = tuple(peers)
        self._live: set[str] = set()
        self._leader_terms: dict[str, int] = {}
        """The term of each peer that considers itself the leader."""

    def observe(self, event: TraceEvent) -> None:
        if event.kind in DOWN_EVENTS:
            self._live.discard(event.peer)
        elif event.kind in UP_EVENTS:
            self._live.add(event.peer)
        if event.kind in (*DOWN_EVENTS[:-1], "start"):
            self._leader_terms.pop(event.peer, None)
        elif event.kind == "role":
            self._leader_terms.pop(event.peer, None)
            if event.fields.get("role") == "leader":
                self._leader_terms[event.peer] = int(event.fields.get("term", 0))

    def targets_of(self, fault: TraceEvent) -> FaultTargets:
        on = self._resolve(str(fault.fields.get("on", "")), ()) or self._peers
        if fault.fields.get("do") not in LINK_FAULTS:
            return FaultTargets(on, ())
        to = self._resolve(str(fault.fields.get("to", "others")), on)
        return FaultTargets(on, tuple(peer for peer in to if peer not in on))

    def _resolve(self, names: str, targets: tuple[str, ...]) -> tuple[str, ...]:
        found: set[str] = set()
        for name in names.replace(",", " ").split():
            match name:
                case "leader":
                    found.add(self._leader())
                case "follower":
                    leader = self._leader()
                    found.update([peer for peer in self._peers if peer in self._live and peer != leader][:1])
                case "all":
                    found.update(self._peers)
                case "others":
                    found.update(peer for peer in self._peers if peer not in targets)
                case _:
                    found.add(name)
        return tuple(peer for peer in self._peers if peer in found)

    def _leader(self) -> str:
        """Return the live leader with the highest term, or an empty string."""
        leaders = [peer for peer in self._leader_terms if peer in self._live]
        return max(leaders, key=lambda peer: self._leader_terms[peer], default="")


def peers_of(events: Iterable[TraceEvent]) -> tuple[str, ...]:
    """Return all peers that started during the run."""
    return tuple(sorted({event.peer for event in events if event.kind == "start"}))


TraceFields = Mapping[str, str | int | float]

EVENT_TEXT = {
    "kill": "{peer} is killed (kill -9)",
    "power": "{peer} loses power",
    "wipe": "{peer} gets a new, empty disk",
    "revert": "the disk of {peer} is reverted to the copy",
    "freeze": "{peer} freezes (SIGSTOP)",
    "thaw": "{peer} resumes (SIGCONT)",
    "refused": "{peer} cannot start because its disk is corrupted",
    "heal": "all faults end and all peers are running",
    "settled": "the cluster has settled: all requests answered, all tasks ended, all replicas equal",
    "truncated": "the trace is truncated here; only violations follow",
}
"""Templates for events that need only the peer's name."""

ROLE_TEXT = {
    "leader": "becomes leader of",
    "candidate": "becomes a candidate in",
    "follower": "becomes a follower in",
    "learner": "becomes a learner in",
}
OUTCOME_TEXT = {"done": "accepted", "ok": "answered", "refused": "rejected", "gone": "no response"}
"""Display text for request outcomes. Other outcomes are shown unchanged."""
RECOVERY_TEXT = {
    "fresh": "with an empty disk",
    "restarted": "and recovers from disk",
    "learner": "as a learner",
    "removed": "as a removed member",
    "recovered": "after a forced recovery",
    "restored": "from a backup",
}
FAULT_TEXT = {
    "partition": "{on} partitioned from {to}",
    "partial": "{on} and {to} cannot reach each other",
    "one_way": "traffic from {on} to {to} is blocked",
    "drop": "connections from {on} to {to} are reset",
    "half_open": "connections from {on} to {to} are half-open",
    "stall": "traffic from {on} to {to} is held back",
    "slow_link": "latency between {on} and {to} increases",
    "stale_frames": "connections from {on} to {to} are reset, and their frames are delayed",
    "freeze": "{on} stopped (SIGSTOP)",
    "starve": "the CPU of {on} is overloaded",
    "kill": "{on} down (kill -9)",
    "kill_at": "{on} will be killed at failpoint {amount}",
    "power": "{on} loses power",
    "power_at": "{on} will lose power at failpoint {amount}",
    "torn_write": "{on} loses power in the middle of a write",
    "kill_all": "all peers are killed at once",
    "power_all": "all peers lose power",
    "restart_alone": "all peers lose power, and only {on} restarts",
    "rolling_restart": "rolling restart of {on}",
    "kill_twice": "{on} is killed, and killed again during recovery",
    "version": "another version is installed on {on}",
    "transfer": "a leadership transfer starts",
    "campaign": "a follower starts an election",
    "revoke": "{on} requests the revocation of a token",
    "impostor": "removed and unknown peers send forged messages to {on}",
    "member": "the role of {on} changes to {amount}",
    "overload": "a burst of requests to {on}",
    "wipe": "the disk of {on} is lost",
    "revert": "the disk of {on} is copied, to be put back later",
    "clone": "a copy of {on} runs beside it",
    "bit_rot": "bits flip on the disk of {on}",
    "disk_slow": "the flush latency of {on} increases",
    "disk_hang": "writes to the disk of {on} hang",
    "disk_error": "the disk of {on} fails to flush",
    "disk_full": "the disk of {on} is full",
    "clock_jump": "the wall clock of {on} jumps",
    "clock_jump_all": "all wall clocks jump",
    "clock_rate": "the clock of {on} drifts",
    "bandwidth_limit": "bandwidth between {on} and {to} is limited",
    "corrupt_wal": "one byte in the log of {on} is corrupted while it is down",
    "kill_shard": "the shard of {on} is down (kill -9)",
    "freeze_shard": "the shard of {on} is stopped (SIGSTOP)",
}
"""Templates by fault kind. The last four kinds occur only in live chaos tests."""
ONE_SIDED_FAULT_TEXT = {"slow_link": "latency among {on} increases"}
"""Templates for network faults that name only one set of peers (`on`, but no `to`)."""
AMOUNT_TEXT = {
    "slow_link": " by {:g} s",
    "version": " (feature levels up to {:g})",
    "starve": ", which delays each step by {:g} s",
    "stale_frames": " by {:g} s",
    "rolling_restart": ", {:g} s each",
    "overload": " ({:g} requests)",
    "bit_rot": " ({:g} bits)",
    "disk_slow": " by {:g} s",
    "clock_jump": " by {:g} s",
    "clock_jump_all": " by {:g} s",
    "clock_rate": " (rate {:g})",
    "bandwidth_limit": " to {:g} bytes/s",
}
"""Text that is appended to a fault's description to show its size, such as " by 0.5 s", by fault kind."""
CONTROL_TEXT = {
    "open_session": "open the session {key}",
    "open_and_lock": "open the session {key} and acquire a lock for it",
    "keepalive": "renew the session {key}",
    "close_session": "close the session {key}",
    "reopen_peer_session": "open its own session again",
    "set_schedule": "set the schedule {key}",
    "delete_schedule": "delete the schedule {key}",
    "pause_schedule": "pause the schedule {key}",
    "resume_schedule": "resume the schedule {key}",
    "trigger": "trigger the schedule {key}",
    "deploy": "change its declaration of the schedule {key}",
    "submit_unique": "submit {key} with a unique key",
    "run_workflow": "run the workflow {key}",
    "set_namespace": "set the quotas of namespace {key}",
    "prioritize": "change the priority of {key}",
    "kv_put": "write the key {key}",
    "kv_get": "read the key {key}",
    "roll_out": "roll out version 2 of {key}",
    "promote": "promote version 2 of {key}",
    "roll_back": "roll back version 2 of {key}",
    "submit_outbox": "add {key} to its outbox",
    "write_namespace": "write to namespace {key}",
    "empty_namespace": "delete the data in namespace {key}",
    "transfer_namespace": "transfer namespace {key} to another shard",
    "receive_namespace": "report the owner of namespace {key} to another shard",
    "return_namespace": "take namespace {key} back from another shard",
    "replay_owners": "record earlier owners of namespace {key}",
}
"""Text templates for administrative operations. One without a template is shown as its name and its target."""
SHORT_ID_LENGTH = 8
"""Number of trailing characters that are shown of a task ID."""


class EventFormatter:
    """Describes the events of one run."""

    def __init__(self, events: Iterable[TraceEvent]) -> None:
        events = tuple(events)
        self._names: dict[str, str] = {}
        self.targets: dict[str, FaultTargets] = {}
        """The affected peers, by fault number."""
        self._requests: dict[str, TraceFields] = {}
        """The trace fields of each request, by request number."""
        roles = RoleTracker(peers_of(events))
        for event in events:
            roles.observe(event)
            if event.kind == "invoke":
                self._requests[str(event.fields.get("n"))] = event.fields
            if event.kind == "fault":
                self.targets[str(event.fields.get("n"))] = roles.targets_of(event)
            if event.kind == "response" and event.fields.get("outcome") == "done" and event.fields.get("detail"):
                self._names.setdefault(str(event.fields["detail"]), str(event.fields.get("client", "")))
        self._formatters: dict[str, Callable[[TraceEvent], str]] = {
            "start": self._start,
            "killed_at": self._killed_at,
            "role": self._role,
            "commit": self._commit,
            "snapshot": lambda event: f"{event.peer} saves a snapshot",
            "installed": lambda event: f"{event.peer} installs a snapshot from the leader",
            "fault": lambda event: f"fault: {self.describe_fault(event.fields)}",
            "fault_over": lambda event: f"fault ends: {self.describe_fault(event.fields)}",
            "invoke": self.describe_request,
            "control": self._control,
            "response": self._response,
            "attempt": lambda event: f"{event.peer} runs {self.describe_task(event.fields)}",
            "attempt_over": lambda event: (
                f"{self.describe_task(event.fields)} on {event.peer}: its handler {_attempt_outcome(event)}"
            ),
            "subscribe": lambda event: (
                f"a client subscribes to events on {event.peer} after position {event.fields.get('after')}"
            ),
            "client": lambda event: f"client {event.fields.get('name', '?')} {event.fields.get('action', '')}",
            "message": lambda event: f"{event.peer} → {event.fields.get('to', '?')}: {event.fields.get('what', '?')}",
            "violation": lambda event: f"VIOLATION of {event.fields.get('check', '?')}: {event.fields.get('text', '')}",
        }

    def describe(self, event: TraceEvent) -> str:
        """Describe an event, without its time."""
        formatter = self._formatters.get(event.kind)
        if formatter is not None:
            return formatter(event)
        fields = ", ".join(f"{name} {value}" for name, value in event.fields.items())
        details = f" ({fields})" if fields else ""
        if event.kind in EVENT_TEXT:
            return EVENT_TEXT[event.kind].format(peer=event.peer) + details
        subject = f"{event.peer}: " if event.peer else ""
        return f"{subject}{event.kind.replace('_', ' ')}{details}"

    def describe_fault(self, fields: TraceFields) -> str:
        """Describe a fault, such as "a partitioned from b, c"."""
        kind, amount = str(fields.get("do", "?")), fields.get("amount")
        targets = self.targets.get(str(fields.get("n")), FaultTargets((), ()))
        on, to = (", ".join(side) or "no peer" for side in targets)
        text = (not targets.to and ONE_SIDED_FAULT_TEXT.get(kind)) or FAULT_TEXT.get(
            kind, kind.replace("_", " ") + " of {on}"
        )
        text = text.format(on=on, to=to, amount=amount)
        if kind in AMOUNT_TEXT and isinstance(amount, int | float):
            text += AMOUNT_TEXT[kind].format(amount)
        return f"{text} (at {fields['when']})" if "when" in fields else text

    def describe_request(self, event: TraceEvent) -> str:
        """Describe a request, such as "a client asks c to submit k7"."""
        return f"a client asks {event.peer} to {self._operation(event.fields)}"

    @staticmethod
    def _control(event: TraceEvent) -> str:
        do, key = str(event.fields.get("do", "?")), str(event.fields.get("key", "")).strip()
        return f"a client asks {event.peer} to {CONTROL_TEXT.get(do, do + ' {key}').format(key=key)}"

    def _response(self, event: TraceEvent) -> str:
        request = self._operation(self._requests.get(str(event.fields.get("n")), event.fields))
        verb = "times out" if event.fields.get("outcome") == "gone" else "returns"
        return f"the request to {event.peer} to {request} {verb}: {self.describe_outcome(event.fields)}"

    def describe_outcome(self, fields: TraceFields) -> str:
        """Describe an outcome, such as "accepted" or "rejected (no_quorum)"."""
        outcome, detail = str(fields.get("outcome", "?")), fields.get("detail")
        text = OUTCOME_TEXT.get(outcome, outcome).replace("_", " ")
        return f"{text} ({detail})" if detail and outcome not in ("done", "ok") else text

    def describe_task(self, fields: TraceFields) -> str:
        """Describe an attempt, such as "k7 (fence 12)"."""
        task = str(fields.get("task", "?"))
        return f"{self._names.get(task, f'task …{task[-SHORT_ID_LENGTH:]}')} (fence {fields.get('fence', '?')})"

    @staticmethod
    def _operation(fields: TraceFields) -> str:
        return " ".join(
            str(part) for part in (fields.get("do", ""), fields.get("key", fields.get("client", ""))) if part
        )

    @staticmethod
    def _start(event: TraceEvent) -> str:
        outcome = str(event.fields.get("recovery", ""))
        return f"{event.peer} starts {RECOVERY_TEXT.get(outcome, outcome)}".rstrip()

    @staticmethod
    def _killed_at(event: TraceEvent) -> str:
        point = str(event.fields.get("point", "?"))
        meaning = FAILPOINTS.get(point, "")
        return f"{event.peer} dies at {point}" + (f" ({meaning})" if meaning else "")

    @staticmethod
    def _role(event: TraceEvent) -> str:
        role = str(event.fields.get("role", ""))
        return f"{event.peer} {ROLE_TEXT.get(role, role + ' in')} term {event.fields.get('term', '?')}"

    @staticmethod
    def _commit(event: TraceEvent) -> str:
        return f"{event.peer} advances its commit index to {event.fields.get('index', '?')}"


def _attempt_outcome(event: TraceEvent) -> str:
    outcome = str(event.fields.get("how", "ended"))
    return "was cancelled" if outcome == "cancelled" else outcome
