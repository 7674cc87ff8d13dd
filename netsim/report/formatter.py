"""Describe trace events in plain sentences, for both the transcript and the HTML report.

The sentences refer to a task by its idempotency key if the trace reveals that key, and otherwise by its shortened ID.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from quorate.consensus.protocol.failpoints import FAILPOINTS
from quorate.netsim.scenario.trace import TraceEvent

CRASH_EVENTS = ("kill", "power", "wipe", "exit", "rejoin")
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
    "replace",
    "restore",
    "recover",
    "bit_rot",
    "disk_error",
)
"""Fault kinds for which reports show only the start.

The end of such a fault either changes nothing or is already shown as the restart of a peer.
"""

TraceFields = Mapping[str, str | int | float]

EVENT_TEXT = {
    "kill": "{peer} is killed (kill -9)",
    "power": "{peer} loses power",
    "wipe": "{peer} gets a new, empty disk",
    "revert": "the disk of {peer} is reverted to the copy",
    "backup_begins": "{peer} begins to send a backup",
    "backup_done": "the backup from {peer} is complete",
    "backup_failed": "the backup from {peer} fails",
    "restore": "a backup is restored on {peer}",
    "recover": "a new cluster is forced on {peer}",
    "sigterm": "{peer} begins to stop (SIGTERM)",
    "exit": "{peer} has stopped",
    "rejoin": "{peer} learns that it is no longer a member, and discards its state",
    "freeze": "{peer} freezes (SIGSTOP)",
    "thaw": "{peer} resumes (SIGCONT)",
    "refused": "{peer} cannot start because its disk is corrupted",
    "heal": "all faults end and all peers are running",
    "settled": "the cluster has settled: all requests answered, all tasks ended, all replicas equal",
    "truncated": "the trace is truncated here; only violations follow",
}
"""Templates for events that need only the peer's name. Any fields of the event are listed after the text."""
SENTENCES = {
    "start": "{peer} starts {recovery}",
    "killed_at": "{peer} dies at {point} ({meaning})",
    "role": "{peer} {role} term {term}",
    "commit": "{peer} advances its commit index to {index}",
    "snapshot": "{peer} saves a snapshot",
    "installed": "{peer} installs a snapshot from the leader",
    "fault": "fault: {fault}",
    "fault_over": "fault ends: {fault}",
    "invoke": "a client asks {peer} to {do}",
    "control": "a client asks {peer} to {do}",
    "response": "the request to {peer} to {do} {verb}: {outcome}",
    "attempt": "{peer} runs {task}",
    "attempt_over": "{task} on {peer}: its handler {how}",
    "subscribe": "a client subscribes to events on {peer} after position {after}",
    "client": "client {name} {action}",
    "message": "{peer} → {to}: {what}",
    "violation": "VIOLATION of {check}: {text}",
}
"""Templates that use the fields of an event."""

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
    "faulty_release": "a faulty release is installed on {on}",
    "version": "another version is installed on {on}",
    "transfer": "a leadership transfer starts",
    "campaign": "a follower starts an election",
    "revoke": "{on} requests the revocation of a token",
    "impostor": "removed and unknown peers send forged messages to {on}",
    "member": "the role of {on} changes to {amount}",
    "overload": "a burst of requests to {on}",
    "evict": "the workflow cache of {on} is emptied",
    "wipe": "the disk of {on} is lost",
    "revert": "the disk of {on} is copied, to be put back later",
    "replace": "the host of {on} is lost, and a new peer takes its place",
    "restore": "all disks will be lost after a backup, from which {on} starts a new cluster",
    "recover": "all disks will be lost except that of {on}, which starts a new cluster",
    "clone": "a copy of {on} runs beside it",
    "blob_rot": "large values are damaged on the disk of {on}",
    "bit_rot": "bits flip on the disk of {on}",
    "disk_slow": "the flush latency of {on} increases",
    "slow_failover": "the leader is killed, and the flush latency of all peers increases",
    "disk_hang": "writes to the disk of {on} hang",
    "disk_error": "the disk of {on} fails to flush",
    "disk_full": "the disk of {on} is full",
    "clock_jump": "the wall clock of {on} jumps",
    "clock_jump_all": "all wall clocks jump",
    "clock_rate": "the clock of {on} drifts",
    "bandwidth_limit": "bandwidth between {on} and {to} is limited",
    "corrupt_wal": "one byte in the log of {on} is corrupted while it is down",
}
"""Templates by fault kind. The last two kinds occur only in live chaos tests."""
AMOUNT_TEXT = {
    "slow_link": " by {:g} s",
    "faulty_release": " (it diverges after {:g} entries)",
    "version": " (release {:g})",
    "starve": ", which delays each step by {:g} s",
    "stale_frames": " by {:g} s",
    "rolling_restart": ", {:g} s each",
    "overload": " ({:g} requests)",
    "blob_rot": " (up to {:g} files)",
    "bit_rot": " ({:g} bits)",
    "disk_slow": " by {:g} s",
    "slow_failover": " by {:g} s",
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
    "backup": "send a backup",
    "set_schedule": "set the schedule {key}",
    "delete_schedule": "delete the schedule {key}",
    "pause_schedule": "pause the schedule {key}",
    "resume_schedule": "resume the schedule {key}",
    "trigger": "trigger the schedule {key}",
    "deploy": "change its declaration of the schedule {key}",
    "submit_unique": "submit {key} with a unique key",
    "set_namespace": "set the quotas of namespace {key}",
    "prioritize": "change the priority of {key}",
    "intervene": "apply {key}",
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


def describe_fault(fields: TraceFields) -> str:
    """Describe a fault, such as "a partitioned from b, c"."""
    kind = str(fields.get("do", "?"))
    amount = fields.get("amount")
    template = FAULT_TEXT.get(kind, kind.replace("_", " ") + " of {on}")
    if kind == "slow_link" and not fields.get("to"):
        template = "latency among {on} increases"
    text = template.format(on=fields.get("on") or "no peer", to=fields.get("to") or "no peer", amount=amount)
    if kind in AMOUNT_TEXT and isinstance(amount, int | float):
        text += AMOUNT_TEXT[kind].format(amount)
    return f"{text} (at {fields['when']})" if "when" in fields else text


def name_outcome(fields: TraceFields) -> str:
    """Return the outcome of a request, such as "accepted" or "rejected"."""
    outcome = str(fields.get("outcome", "?"))
    return OUTCOME_TEXT.get(outcome, outcome).replace("_", " ")


def describe_outcome(fields: TraceFields) -> str:
    """Describe the outcome of a request with the reason for a failure, such as "rejected (no_quorum)"."""
    has_reason = fields.get("detail") and fields.get("outcome") not in ("done", "ok")
    return f"{name_outcome(fields)} ({fields['detail']})" if has_reason else name_outcome(fields)


def _describe_operation(fields: TraceFields) -> str:
    return f"{fields.get('do', '')} {fields.get('key', fields.get('client', ''))}".strip()


class EventFormatter:
    """Describes the events of one run."""

    def __init__(self, events: Iterable[TraceEvent]) -> None:
        self._names: dict[str, str] = {}
        self._begun: dict[tuple[str, object], TraceFields] = {}
        """The fields of each request and fault, by the kind of its first event and its number."""
        for _, kind, _, fields in events:
            if kind in ("invoke", "fault"):
                self._begun[kind, fields.get("n")] = fields
            elif kind == "response" and fields.get("outcome") == "done" and fields.get("detail"):
                self._names.setdefault(str(fields["detail"]), str(fields.get("client", "")))

    def describe(self, event: TraceEvent) -> str:
        """Describe an event, without its time."""
        if event.kind in SENTENCES:
            values = defaultdict(lambda: "?", {**event.fields, "peer": event.peer, **self._phrases(event)})
            return SENTENCES[event.kind].format_map(values).rstrip()
        fields = ", ".join(f"{name} {value}" for name, value in event.fields.items())
        details = f" ({fields})" if fields else ""
        if event.kind in EVENT_TEXT:
            return EVENT_TEXT[event.kind].format(peer=event.peer) + details
        subject = f"{event.peer}: " if event.peer else ""
        return f"{subject}{event.kind.replace('_', ' ')}{details}"

    def _describe_task(self, fields: TraceFields) -> str:
        """Describe an attempt, such as "k7 (fence 12)"."""
        task = str(fields.get("task", "?"))
        return f"{self._names.get(task, f'task …{task[-SHORT_ID_LENGTH:]}')} (fence {fields.get('fence', '?')})"

    def _phrases(self, event: TraceEvent) -> dict[str, str]:
        """Return the parts of the event's sentence that are not simply the values of its fields."""
        fields = event.fields

        def text(name: str) -> str:
            return str(fields.get(name, ""))

        match event.kind:
            case "start":
                return {"recovery": RECOVERY_TEXT.get(text("recovery"), text("recovery"))}
            case "killed_at":
                return {"meaning": FAILPOINTS.get(text("point"), "?")}
            case "role":
                return {"role": ROLE_TEXT.get(text("role"), f"{text('role')} in")}
            case "fault" | "fault_over":
                return {"fault": describe_fault(self._begun.get(("fault", fields.get("n")), fields))}
            case "control":
                return {"do": CONTROL_TEXT.get(text("do"), text("do") + " {key}").format(key=text("key").strip())}
            case "invoke" | "response":
                operation = _describe_operation(self._begun.get(("invoke", fields.get("n")), fields))
                verb = "times out" if text("outcome") == "gone" else "returns"
                return {"do": operation, "verb": verb, "outcome": describe_outcome(fields)}
            case "attempt" | "attempt_over":
                how = "was cancelled" if text("how") == "cancelled" else text("how")
                return {"task": self._describe_task(fields), "how": how}
        return {}
