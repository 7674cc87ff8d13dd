"""Reports that the history is about to give up rows before the end of their retention, or has done so.

Invariants:
- Health, the log and the metrics describe capacity from the replicated state, so every peer reports the same.
- A caller who selects namespaces learns neither the name nor the usage of any other.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

import structlog

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.history import CapacityLimit, EarlyExpiry, HistoryShare
from quorate.consensus.replica.replica import Replica
from quorate.node.http.monitoring.runbooks import Finding

WARNING_RATIO: Final = 0.8
"""The usage of a limit from which health warns."""
REPORT_MS: Final = 24 * 3_600_000
"""The time for which a loss remains a health problem, so that an operator still sees it on the next morning."""
LOG_INTERVAL_S: Final = 60.0
MAX_LOGGED_NAMESPACES: Final = 100
MAX_NAMED_NAMESPACES: Final = 3
OTHERS: Final = "(others)"
POOL_NAMES: Final = {True: "failures", False: "history"}
_CONTENTS: Final = {True: "failed tasks", False: "finished tasks and idempotency keys"}

log = structlog.get_logger("quorate.retention")


class Capacity(NamedTuple):
    """A limit at which a pool of the history expires rows early."""

    is_failure: bool
    limit: CapacityLimit
    used: int
    allowed: int
    by_namespace: Callable[[], Mapping[str, int]]
    """Returns the usage of each namespace. It is a function, because the answer is rarely needed."""

    @property
    def ratio(self) -> float:
        return self.used / max(1, self.allowed)


def list_capacities(machine: StateMachine) -> list[Capacity]:
    def by_share(is_failure: bool, field: str) -> Callable[[], Mapping[str, int]]:
        shares = machine.history_shares.values()
        return lambda: {s.namespace: getattr(s, field) for s in shares if s.is_failure == is_failure and s.blocks}

    def of_blobs(is_failure: bool) -> Capacity:
        pool = machine.blobs.pool_of(is_failure)
        budget = machine.history_blob_budget(is_failure)
        return Capacity(is_failure, "blob_bytes", pool.size_bytes, budget, lambda: pool.namespace_bytes)

    limits = machine.limits
    ordinary = machine.history.ordinary
    failures = machine.history.failures
    return [
        Capacity(True, "failure_bytes", failures.size_bytes, limits.failure_bytes, by_share(True, "size_bytes")),
        of_blobs(is_failure=True),
        Capacity(False, "history_rows", ordinary.tasks, limits.history_rows, by_share(False, "tasks")),
        Capacity(False, "history_bytes", ordinary.size_bytes, limits.history_bytes, by_share(False, "size_bytes")),
        of_blobs(is_failure=False),
    ]


def list_early_expiries(machine: StateMachine) -> list[HistoryShare]:
    """Return the shares that have lost rows to a lack of capacity, the latest loss first."""
    if not (machine.history_expired_early or machine.failures_expired_early):
        return []
    shares = [share for share in machine.history_shares.values() if share.expired_early]
    return sorted(shares, key=lambda share: -share.expired_early_age)


def count_lost_rows(replica: Replica) -> int:
    """Return how many rows this peer has recently given up on, because no peer has them."""
    backfill = replica.backfill
    return backfill.lost_rows if (replica.now() - backfill.lost_at) * 1000 < REPORT_MS else 0


def check_retention(replica: Replica, namespaces: Collection[str] | None) -> Iterator[Finding]:
    """Yield the problems that concern some namespaces, or all of them if `namespaces` is None."""
    if lost := count_lost_rows(replica):
        # The namespaces of the lost rows are unknown, so every tenant may be affected.
        amount = f"up to {lost:,}" if namespaces is None else "some"
        yield "history_lost", f"No peer has {amount} rows of the history, such as finished tasks and idempotency keys."
    since_age = replica.cluster_time.age() - REPORT_MS
    recent = [
        share
        for share in list_early_expiries(replica.machine)
        if share.expired_early_age > since_age and (namespaces is None or share.namespace in namespaces)
    ]
    recent.sort(key=lambda share: not share.is_failure)
    for share in recent[:MAX_NAMED_NAMESPACES]:
        loss = f"{share.expired_early:,} of its {_CONTENTS[share.is_failure]}"
        cause = f"`limits.{share.expired_early_limit}` was reached"
        yield "expired_early", f"Namespace {share.namespace} has lost {loss}, because {cause}."
    if others := {share.namespace for share in recent[MAX_NAMED_NAMESPACES:]}:
        yield "expired_early", f"There are further losses in {len(others):,} namespace{'s' if len(others) > 1 else ''}."
    for capacity in list_capacities(replica.machine):
        if capacity.ratio >= WARNING_RATIO and (sentence := _describe_risk(capacity, namespaces)):
            yield "retention_at_risk", sentence


def describe_retention(replica: Replica, namespaces: Collection[str] | None) -> list[str]:
    return [sentence for _, sentence in check_retention(replica, namespaces)]


def _describe_risk(capacity: Capacity, namespaces: Collection[str] | None) -> str:
    """Describe a limit that is nearly reached, or return "" if the namespaces are well within their fair share."""
    usage = capacity.by_namespace()
    contents = _CONTENTS[capacity.is_failure]
    setting = f"`limits.{capacity.limit}`"
    # Large values of unfinished tasks and of the other pool count towards the same setting.
    limit = f"their part of {setting}" if capacity.limit == "blob_bytes" else setting
    if namespaces is None:
        largest = max(usage, key=usage.__getitem__)
        return f"The {contents} use {capacity.ratio:.0%} of {limit}. Those of namespace {largest} would expire first."
    threshold = WARNING_RATIO * capacity.allowed / len(usage)
    names = sorted([name for name in namespaces if usage.get(name, 0) >= threshold])
    return " ".join(
        [f"The {contents} of namespace {name} may soon expire early because of {setting}." for name in names]
    )


class RetentionLog:
    """Logs a nearly reached limit once a day, and losses at most once per `LOG_INTERVAL_S`."""

    def __init__(self) -> None:
        self._unlogged: Counter[tuple[bool, str, CapacityLimit]] = Counter()
        self._logged_lost_rows = self._logged_conflicts = 0
        self._next_at = 0.0
        self._warn_at: dict[tuple[bool, CapacityLimit], float] = {}

    def add(self, expiries: Iterable[EarlyExpiry]) -> None:
        for expiry in expiries:
            key = expiry.is_failure, expiry.namespace, expiry.limit
            if key not in self._unlogged and len(self._unlogged) >= MAX_LOGGED_NAMESPACES:
                key = expiry.is_failure, OTHERS, expiry.limit
            self._unlogged[key] += expiry.count

    def write_if_due(self, replica: Replica) -> None:
        now = replica.now()
        lost_rows = replica.backfill.lost_rows - self._logged_lost_rows
        conflicts = max(0, replica.machine.conflicts_expired_early - self._logged_conflicts)
        self._warn(replica.machine, now)
        if not (self._unlogged or lost_rows or conflicts) or now < self._next_at:
            return
        self._next_at = now + LOG_INTERVAL_S
        if lost_rows:
            self._logged_lost_rows += lost_rows
            hint = "no peer has these finished tasks and idempotency keys; see `quorate docs operations/monitoring`"
            log.error("history_lost", count=lost_rows, hint=hint)
        if conflicts:
            self._logged_conflicts += conflicts
            hint = "the oldest resolved conflicts have made room for new ones"
            log.warning("conflicts_expired_early", total=self._logged_conflicts, hint=hint)
        for (is_failure, namespace, limit), count in self._unlogged.items():
            pool = POOL_NAMES[is_failure]
            hint = f"raise limits.{limit} to keep them for their whole retention"
            log.warning("expired_early", pool=pool, namespace=namespace, count=count, limit=limit, hint=hint)
        self._unlogged.clear()

    def _warn(self, machine: StateMachine, now: float) -> None:
        for capacity in list_capacities(machine):
            key = capacity.is_failure, capacity.limit
            if capacity.ratio < WARNING_RATIO or now < self._warn_at.get(key, now):
                continue
            self._warn_at[key] = now + REPORT_MS / 1000
            pool = POOL_NAMES[capacity.is_failure]
            hint = f"raise limits.{capacity.limit} before rows expire early"
            log.warning("retention_at_risk", pool=pool, used=f"{capacity.ratio:.0%}", limit=capacity.limit, hint=hint)
