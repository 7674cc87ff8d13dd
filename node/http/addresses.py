"""Resolves an address in the path of a request to a task ID, so that every endpoint of a task accepts both.

Invariants:
- The caller is authorized for the namespace of the address before the lookup, so a response reveals no other key.
- A write that is repeated with its idempotency key reaches the task that it reached first. A later task gets the unique
  key only after that write, so a replica that has the later task also has the record of the write.
"""

from quorate.consensus.replica.keys import find_recipient
from quorate.consensus.replica.lookup import find_addressed
from quorate.node.admission.errors import not_found
from quorate.node.http.request import HttpRequest, address_key
from quorate.node.http.service import HttpService


def authorize_address(request: HttpRequest) -> None:
    """Require `read` as well as the endpoint's permission, because a key, unlike an ID, can be guessed."""
    assert request.address is not None
    request.authorize(request.address.namespace, "id")
    request.caller.check_permission("read", "id")


def resolve_address(service: HttpService, request: HttpRequest) -> None:
    """Set the task ID of a request from the local replica, or raise `ProblemError` if no task has its address."""
    address, replica = request.address, service.peer.replica
    assert address is not None
    task_id = address.id
    if key := address_key(request):
        service.require_history()
        task_id = find_recipient(replica, key) or task_id
    if not task_id:
        task = find_addressed(replica, address)
        if task is None or task.id not in replica.machine.tasks:
            service.require_history()
        if task is None:
            raise not_found("id", address.describe_absence())
        task_id = task.id
    request.path_param = request.audit.target = task_id
