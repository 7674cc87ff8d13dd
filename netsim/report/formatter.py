"""What happened, in one sentence an outsider understands.

Laws:
- The same event is told in the same words in a transcript, in a report and on the screen.
- A task is called by the key it was submitted under, as soon as anybody was told that it is that task.
"""

from collections.abc import Callable, Iterable, Mapping

from quorate.consensus.protocol.failpoints import FAILPOINTS
from quorate.netsim.report.roles import FaultTargets, RoleTracker, peers_of
from quorate.netsim.scenario.trace import TraceEvent

TraceFields = Mapping[str, str | int | float]

EVENT_TEXT = {
    "kill": "{peer} is killed (kill -9)",
    "power": "{peer} loses power",
    "wipe": "{peer} gets a new, empty disk",
    "freeze": "{peer} freezes (SIGSTOP)",
    "thaw": "{peer} goes on where it froze",
    "refused": "{peer} refuses to start from what is on its disk",
    "heal": "everything heals: no fault is left, every peer runs",
    "settled": "all is settled: every request answered, every task ended, all replicas equal",
    "cut": "more happened than is kept of one run; from here on only violations are told",
}
"""Kinds whose facts add little."""

ROLE_TEXT = {"leader": "becomes leader of", "candidate": "asks for votes in", "follower": "follows in"}
OUTCOME_TEXT = {"done": "accepted", "ok": "answered", "gone": "no answer"}
"""In words that say more than ours; others are told as they are."""
RECOVERY_TEXT = {"fresh": "with an empty disk", "restarted": "from what is on its disk"}
FAULT_TEXT = {
    "partition": "{on} cut off from {to}, both ways",
    "partial": "{on} and {to} do not hear each other",
    "one_way": "what {on} sends does not reach {to}",
    "drop": "connections from {on} to {to} are reset",
    "half_open": "{to} has forgotten its connections from {on}",
    "stall": "what {on} sends to {to} is held back",
    "slow_link": "links between {on} and {to} take longer",
    "leftovers": "connections from {on} to {to} are reset; what was in them arrives late",
    "freeze": "{on} stopped (SIGSTOP)",
    "starve": "something else hogs the processor of {on}",
    "kill": "{on} down (kill -9)",
    "kill_at": "{on} is to die when it comes to {amount}",
    "power": "power of {on} fails",
    "power_at": "power of {on} is to fail when it comes to {amount}",
    "torn": "power of {on} fails in the middle of a write",
    "everybody_kill": "all peers are killed at once",
    "everybody_power": "the whole site loses power",
    "rolling": "rolling restart of {on}",
    "twice": "{on} killed, and again while it comes back",
    "version": "another version is installed on {on}",
    "handover": "the leader is asked to hand over",
    "member": "{on} is to be in the cluster as: {amount}",
    "overload": "a burst of submissions to {on}",
    "wipe": "the disk of {on} is lost",
    "bit_rot": "bits rot on the disk of {on}",
    "disk_slow": "the disk of {on} flushes more slowly",
    "disk_error": "the disk of {on} fails to flush",
    "disk_full": "the disk of {on} is full",
    "clock_jump": "the wall clock of {on} jumps",
    "clock_rate": "the clock of {on} runs at another rate",
    "narrow": "little passes between {on} and {to}",
    "damage": "a byte of the log of {on} changes while it is down",
}
"""By kind; `narrow` and `damage` come in live chaos only."""
ONE_SIDED_FAULT_TEXT = {"slow_link": "links among {on} take longer"}
"""Where a fault names no other side."""
AMOUNT_TEXT = {
    "slow_link": " by {:g} s",
    "version": ", which knows feature levels up to {:g}",
    "starve": ", every turn comes {:g} s late",
    "leftovers": " by {:g} s",
    "rolling": ", {:g} s each",
    "overload": ", {:g} of them",
    "bit_rot": ", {:g} of them",
    "disk_slow": " by {:g} s",
    "clock_jump": " by {:g} s",
    "clock_rate": ", {:g} times as fast",
    "narrow": ", {:g} bytes a second",
}
"""Kinds whose amount is a number worth telling."""
CONTROL_TEXT = {
    "recur": "run {key} on a schedule",
    "stop_recurring": "drop the schedule {key}",
    "pause_recurring": "pause the schedule {key}",
    "resume_recurring": "resume the schedule {key}",
    "trigger": "run {key} now, beside its schedule",
    "tenant": "give the namespace {key} other limits",
    "prioritize": "change the priority of {key}",
    "group": "begin the group {key}",
    "cancel_group": "cancel the group {key}",
    "retry_group": "try the group {key} again",
    "close_group": "close the group {key}",
    "fill_bag": "put more into the bag of {key}",
    "resume_saga": "go on undoing the saga {key}",
    "resolve_saga": "take the saga {key} for undone by hand",
    "keep": "keep a value as {key}",
    "recall": "tell the value {key}",
    "roll_out": "try version 2 of {key}",
    "promote": "give version 2 of {key} to all",
    "roll_back": "take version 2 of {key} back",
    "put": "take in {key}, whatever it reaches",
}
"""What is asked beside single tasks; others say themselves what they are."""
SHORT_ID_LENGTH = 8
"""Characters of an id that tell it from others."""


class EventFormatter:
    """Tells the events of one run."""

    def __init__(self, events: Iterable[TraceEvent]) -> None:
        events = tuple(events)
        self._names: dict[str, str] = {}
        self.targets: dict[str, FaultTargets] = {}
        """Whom each fault struck, by its number."""
        self._requests: dict[str, TraceFields] = {}
        """What was asked, by the number of the request."""
        standing = RoleTracker(peers_of(events))
        for event in events:
            standing.observe(event)
            if event.kind == "invoke":
                self._requests[str(event.fields.get("n"))] = event.fields
            if event.kind == "fault":
                self.targets[str(event.fields.get("n"))] = standing.targets_of(event)
            if event.kind == "told" and event.fields.get("outcome") == "done" and event.fields.get("detail"):
                self._names.setdefault(str(event.fields["detail"]), str(event.fields.get("client", "")))
        self._formatters: dict[str, Callable[[TraceEvent], str]] = {
            "start": self._start,
            "killed_at": self._killed_at,
            "role": self._role,
            "commit": self._commit,
            "snapshot": lambda event: f"{event.peer} saves a snapshot",
            "installed": lambda event: f"{event.peer} installs the snapshot of another",
            "fault": lambda event: f"fault: {self.describe_fault(event.fields)}",
            "fault_over": lambda event: f"over: {self.describe_fault(event.fields)}",
            "invoke": self.describe_request,
            "control": self._control,
            "told": self._response,
            "attempt": lambda event: f"{event.peer} runs {self.describe_task(event.fields)}",
            "attempt_over": lambda event: (
                f"{self.describe_task(event.fields)} on {event.peer}: its handler {_attempt_outcome(event)}"
            ),
            "follow": lambda event: f"somebody follows the events of {event.peer} after {event.fields.get('after')}",
            "program": lambda event: f"program {event.fields.get('name', '?')} {event.fields.get('does', '')}",
            "message": lambda event: f"{event.peer} → {event.fields.get('to', '?')}: {event.fields.get('what', '?')}",
            "violation": lambda event: f"VIOLATION of {event.fields.get('check', '?')}: {event.fields.get('text', '')}",
        }

    def describe(self, event: TraceEvent) -> str:
        """Without the time."""
        tell = self._formatters.get(event.kind)
        if tell is not None:
            return tell(event)
        facts = ", ".join(f"{name} {value}" for name, value in event.fields.items())
        more = f" ({facts})" if facts else ""
        if event.kind in EVENT_TEXT:
            return EVENT_TEXT[event.kind].format(peer=event.peer) + more
        subject = f"{event.peer}: " if event.peer else ""
        return f"{subject}{event.kind.replace('_', ' ')}{more}"

    def describe_fault(self, facts: TraceFields) -> str:
        """E.g. `a cut off from b, c, both ways`."""
        kind, amount = str(facts.get("do", "?")), facts.get("amount")
        sides = self.targets.get(str(facts.get("n")), FaultTargets((), ()))
        on, to = (", ".join(side) or "nobody" for side in sides)
        words = (not sides.to and ONE_SIDED_FAULT_TEXT.get(kind)) or FAULT_TEXT.get(
            kind, kind.replace("_", " ") + " of {on}"
        )
        words = words.format(on=on, to=to, amount=amount)
        return words + (
            AMOUNT_TEXT[kind].format(amount) if kind in AMOUNT_TEXT and isinstance(amount, int | float) else ""
        )

    def describe_request(self, event: TraceEvent) -> str:
        """E.g. `a client asks c to submit k7`."""
        return f"a client asks {event.peer} to {self._operation(event.fields)}"

    @staticmethod
    def _control(event: TraceEvent) -> str:
        do, key = str(event.fields.get("do", "?")), str(event.fields.get("key", "")).strip()
        return f"a client asks {event.peer} to {CONTROL_TEXT.get(do, do + ' {key}').format(key=key)}"

    def _response(self, event: TraceEvent) -> str:
        asked = self._operation(self._requests.get(str(event.fields.get("n")), event.fields))
        does = "gives up" if event.fields.get("outcome") == "gone" else "is told"
        return f"the client that asked {event.peer} to {asked} {does}: {self.describe_outcome(event.fields)}"

    def describe_outcome(self, facts: TraceFields) -> str:
        """E.g. `accepted`, `refused (no_quorum)`."""
        outcome, detail = str(facts.get("outcome", "?")), facts.get("detail")
        words = OUTCOME_TEXT.get(outcome, outcome).replace("_", " ")
        return f"{words} ({detail})" if detail and outcome not in ("done", "ok") else words

    def describe_task(self, facts: TraceFields) -> str:
        """E.g. `k7 (fence 12)`."""
        task = str(facts.get("task", "?"))
        return f"{self._names.get(task, f'task …{task[-SHORT_ID_LENGTH:]}')} (fence {facts.get('fence', '?')})"

    @staticmethod
    def _operation(facts: TraceFields) -> str:
        return " ".join(str(part) for part in (facts.get("do", ""), facts.get("key", facts.get("client", ""))) if part)

    @staticmethod
    def _start(event: TraceEvent) -> str:
        how = str(event.fields.get("recovery", ""))
        return f"{event.peer} starts {RECOVERY_TEXT.get(how, how)}".rstrip()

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
        return f"{event.peer} knows that all up to entry {event.fields.get('index', '?')} is committed"


def _attempt_outcome(event: TraceEvent) -> str:
    how = str(event.fields.get("how", "is over"))
    return "was cancelled" if how == "cancelled" else how
