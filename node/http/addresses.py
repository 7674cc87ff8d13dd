"""Resolves an address in the path of a request to a task ID, so that every endpoint of a task accepts both.

Invariants:
- The caller is authorized for the namespace of the address before the lookup, so a response reveals no other key.
- A write that is repeated with its idempotency key reaches the task that it reached first. A later task gets the unique
  key only after that write, so a replica that has the later task also has the record of the write.
"""

from typing import Final

from msgspec.structs import replace

from quorate.consensus.fsm import TaskFilter
from quorate.consensus.replica.keys import find_recipient
from quorate.consensus.replica.lookup import find_addressed
from quorate.node.admission.errors import not_found
from quorate.node.http.request import HttpRequest, address_key
from quorate.node.http.service import HttpService
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.addresses import Address, is_submission_id, parse_address
from quorate.scheduling.model.task import TaskId

LOOKUPS_PER_STEP: Final = 200


def authorize_address(request: HttpRequest) -> None:
    """Require `read` as well as the endpoint's permission, because a key, unlike an ID, can be guessed."""
    assert request.address is not None
    request.authorize(request.address.namespace, "id")
    request.caller.check_permission("read", "id")


def resolve_address(service: HttpService, request: HttpRequest) -> None:
    """Set the task ID of a request from the local replica, or raise `ProblemError` if no task has its address."""
    address = request.address
    replica = service.peer.replica
    assert address is not None
    task_id = address.id
    if key := address_key(request):
        service.require_history()
        task_id = find_recipient(replica, key) or task_id
    if not task_id:
        task_id = _find_id(service, address) or ""
    if not task_id:
        raise not_found("id", address.describe_absence())
    request.path_param = request.audit.target = task_id


async def resolve_filter(service: HttpService, caller: Caller, task_filter: TaskFilter, prefix: str = "") -> TaskFilter:
    """Replace the IDs of transactional submissions in a filter with those of their tasks.

    An unknown `parent` or `root` raises `ProblemError`, because the task may exist under a key that its sender chose.
    An unknown entry of `ids` matches nothing, so that a purge can be repeated.
    """
    for field in ("parent", "root"):
        if is_submission_id(submission := getattr(task_filter, field)):
            if (task := _find_submitted(service, caller, submission)) is None:
                raise not_found(prefix + field, f"the cluster has no task for the submission {submission}")
            task_filter = replace(task_filter, **{field: task})
    if task_filter.ids is None:
        return task_filter
    ids = set(task_filter.ids)
    for count, submission in enumerate(filter(is_submission_id, task_filter.ids), start=1):
        ids.add(_find_submitted(service, caller, submission) or submission)
        if count % LOOKUPS_PER_STEP == 0:
            await service.admission.background.yield_to_others()
    return replace(task_filter, ids=frozenset(ids))


def _find_submitted(service: HttpService, caller: Caller, submission: str) -> TaskId | None:
    address = parse_address(submission)
    assert address is not None
    return _find_id(service, address) if caller.allows("read", address.namespace) else None


def _find_id(service: HttpService, address: Address) -> TaskId | None:
    task = find_addressed(service.peer.replica, address)
    if task is None or task.id not in service.peer.machine.tasks:
        service.require_history()
    return None if task is None else task.id
