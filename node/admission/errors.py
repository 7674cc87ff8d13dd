"""Request errors as RFC 9457 problems, and the HTTP status of each rejection by the cluster.

Invariant: every problem has one of two outcomes. `refused` means that the request had no effect. `unknown` means that
it may have been applied, and that retrying with the same idempotency key is safe.
"""

import difflib
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import KW_ONLY, dataclass
from typing import Final

from quorate.api.endpoint import PROBLEM_TYPE_PREFIX
from quorate.api.types import ProblemInfo
from quorate.consensus.protocol.commands import Refused, Unknown
from quorate.node.security.authorization import AccessDeniedError
from quorate.scheduling.model.addresses import ADDRESS_DESCRIPTION


@dataclass(eq=False)
class ProblemError(Exception):
    """An error that is sent to the client as an RFC 9457 problem response.

    A positive `retry_after_s` means that a retry may succeed. It is always positive for status 429.
    """

    status: int
    kind: str
    detail: str
    _: KW_ONLY
    field: str = ""
    retry_after_s: int = 0
    headers: dict[str, str] | None = None

    def __post_init__(self) -> None:
        super().__init__(self.detail)
        if self.status == 429:
            self.retry_after_s = max(1, self.retry_after_s)

    def to_info(self) -> ProblemInfo:
        return ProblemInfo(
            kind=PROBLEM_TYPE_PREFIX + self.kind,
            title=TITLES.get(self.kind, self.kind.replace("_", " ").capitalize()),
            status=self.status,
            detail=self.detail,
            outcome="unknown" if self.status in (500, 504) else "refused",
            field=self.field,
        )

    def with_field_prefix(self, prefix: str) -> "ProblemError":
        """Return a copy whose field path is nested under `prefix`, such as `tasks[3]`."""
        field = f"{prefix}.{self.field}" if self.field and not self.field.startswith("[") else prefix + self.field
        return ProblemError(self.status, self.kind, self.detail, field=field, retry_after_s=self.retry_after_s)


UPGRADE_ADVICE: Final = "if the client is of a newer version, upgrade this peer"

TITLES: Final = {
    "bad_request": "The request is malformed",
    "bad_field": "Invalid field",
    "too_large": "Request too large",
    "too_many": "Too many requests",
    "unknown": "The outcome is unknown",
    "internal": "Internal server error",
}


@contextmanager
def ignore_problem(kind: str) -> Iterator[None]:
    """End the `with` block without an error if it raises a problem of this kind."""
    try:
        yield
    except ProblemError as problem:
        if problem.kind != kind:
            raise


def invalid_field(field: str, detail: str) -> ProblemError:
    return ProblemError(400, "bad_field", detail, field=field)


def bad_request(detail: str, field: str = "") -> ProblemError:
    return ProblemError(400, "bad_request", detail, field=field)


def not_found(field: str, detail: str) -> ProblemError:
    return ProblemError(404, "not_found", detail, field=field)


def too_large(field: str, detail: str) -> ProblemError:
    return ProblemError(413, "too_large", detail, field=field)


def forbidden(denial: AccessDeniedError) -> ProblemError:
    return ProblemError(403, "forbidden", denial.detail, field=denial.field)


def no_such_task(task: str) -> ProblemError:
    detail = f"task {task[:64]!r} not found; the ID is wrong or the task has been removed from history"
    if "=" in task:
        detail = f"invalid address: got {task[:64]!r}, expected {ADDRESS_DESCRIPTION}"
    return ProblemError(404, "not_found", detail, field="id")


def no_quorum() -> ProblemError:
    detail = "this peer could not reach a quorum before the timeout; retry the request, or read with ?consistency=stale"
    return ProblemError(503, "no_quorum", detail, retry_after_s=1)


# Maps a rejection code to its HTTP status and Retry-After seconds. 0 means that retrying will not help, and 60 that an
# operator must free capacity first.
_REJECTIONS: Final[dict[str, tuple[int, int]]] = {
    **dict.fromkeys(("malformed", "cycle", "cross_shard", "inactive_config", "too_many_permits"), (400, 0)),
    **dict.fromkeys(("unknown_handler", "unknown_dependency", "unknown_config", "unknown_blob"), (400, 0)),
    **dict.fromkeys(("forbidden", "unknown_join_token", "join_token_expired", "join_token_exhausted"), (403, 0)),
    **dict.fromkeys(("not_found", "unknown_peer", "unknown_checkpoint", "no_session", "unknown_voter"), (404, 0)),
    "blob_lost": (410, 0),
    "version_mismatch": (412, 0),
    # These limit one request or attempt, so waiting does not help.
    **dict.fromkeys(("too_large", "value_too_large", "quota_burst", "too_many_held", "too_many_queues"), (413, 0)),
    "key_reused": (422, 0),
    **dict.fromkeys(("quota_rate", "overloaded", "window"), (429, 1)),
    **dict.fromkeys(("quota", "outbox_full", "too_many_tasks", "too_many_bytes", "too_many_throttles"), (429, 5)),
    **dict.fromkeys(("too_many_sessions", "too_many_locks", "too_many_waiting", "too_many_values"), (429, 5)),
    **dict.fromkeys(("too_many_barriers", "too_many_arrivals", "too_many_votes", "too_many_signals"), (429, 5)),
    **dict.fromkeys(("journal_full", "blobs_full", "too_many_conflicts", "too_many_episodes"), (429, 60)),
    **dict.fromkeys(("too_many_configs", "too_many_schedules", "too_many_namespaces", "too_many_pauses"), (429, 60)),
    **dict.fromkeys(("too_many_rollouts", "too_many_join_tokens", "too_many_handlers"), (429, 60)),
    **dict.fromkeys(("no_quorum", "superseded", "cluster_superseded", "stopping", "session_closing"), (503, 1)),
    **dict.fromkeys(("wrong_shard", "stale_config", "stale_lookup", "history_incomplete"), (503, 1)),
    **dict.fromkeys(("too_many_proposers", "disk_hung"), (503, 1)),
    "quarantined": (503, 5),
    "disk_full": (503, 30),
}
_DEFAULT_REJECTION: Final = (409, 0)
"""Rejection reasons without a status of their own are reported as 409 Conflict, without `Retry-After`."""


def problem_from_outcome(outcome: Refused | Unknown) -> ProblemError:
    if isinstance(outcome, Unknown):
        detail = outcome.detail or "the cluster did not respond before the timeout"
        return ProblemError(
            504, "unknown", f"{detail}; it is safe to retry with the same Idempotency-Key", retry_after_s=1
        )
    status, retry_after_s = _REJECTIONS.get(outcome.reason, _DEFAULT_REJECTION)
    detail = outcome.detail or outcome.reason.replace("_", " ")
    return ProblemError(status, outcome.reason, detail, field=outcome.field, retry_after_s=retry_after_s)


TYPO_SIMILARITY = 0.8
"""It is high, because the handlers of one module share most of their names."""


def unknown_handler_message(handler: str, visible: Collection[str] = ()) -> str:
    """Explain that a handler is unknown, and suggest the most similar of those that the caller may see."""
    if handler == "builtin.shell":
        return f"handler {handler!r} is disabled; set `builtin_shell: true` in the cluster file to enable it"
    namesakes = sorted(name for name in visible if name.rpartition(".")[2] == handler.rpartition(".")[2])
    similar = difflib.get_close_matches(handler, visible, n=1, cutoff=TYPO_SIMILARITY) or namesakes
    suggestion = f" (did you mean {similar[0]!r}?)" if similar else ""
    return (
        f"no peer has ever registered the handler {handler!r}{suggestion}; add its module to the peers' `modules`, "
        "import it from one of those, or start `quorate worker MODULE` once; to let the task wait for the handler "
        "instead, set `allow_unknown_handler: true`"
    )
