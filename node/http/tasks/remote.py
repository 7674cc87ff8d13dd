"""`POST /v1/tasks?accept=local` for another shard: forwards the submission, or stores it in this peer's outbox.

Invariant: the forwarded attempt and the outbox derive the same idempotency keys, so it is safe to store a submission
whose outcome is unknown.
"""

from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import msgspec
from aiohttp import web

from quorate.api.endpoint import Endpoint
from quorate.consensus.islands.outbox import RemoteSubmission
from quorate.consensus.replica.lookup import check_dependency_shards
from quorate.node.admission.decode import is_batch
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.cross_shard.forwarding import build_request, forward_blobs, relay
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.shards.outbox import SEED_HEADER, derive_ids
from quorate.node.http.tasks.outbox import submit_to_outbox
from quorate.node.http.tasks.submit import Submission, submission_context
from quorate.node.http.tasks.validation import require_valid_tasks
from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import TaskId

FORWARD_TIMEOUT_S: Final = 1.5
"""The time for the other shard to accept a submission before this peer stores it."""


async def forward_or_store(
    service: HttpService, endpoint: Endpoint[Any], request: HttpRequest, shard: str
) -> web.StreamResponse:
    wait_s = request.result_wait_s()
    seed = ulid.make(service.peer.wall_ms(), service.peer.ports.entropy.getrandbits(ulid.RANDOM_BITS))
    body = await request.json_body()
    submission = Submission(body, is_batch(body), request.idempotency_key(), submission_context(service, request))
    submission.reject_debounce(service)
    client = service.shards.client
    if not client.is_failing(shard):
        original = await build_request(service, endpoint, request)
        credentials = client.assert_principal(request.principal, request.connection.client_certificate)
        timeout_s = min(original.timeout_s / 2, FORWARD_TIMEOUT_S)
        attempt = replace(
            original,
            target=endpoint.path,  # The other shard must not use its own outbox.
            headers={**original.headers, **credentials, SEED_HEADER: seed},
            timeout_s=timeout_s + max(0.0, request.clamp_wait_s(wait_s) - timeout_s),
            wait_s=0.0,
            has_deadline=True,
        )
        try:
            await forward_blobs(service, request, shard)
            async with client.open(shard, attempt) as stream:
                return await relay(service, request, shard, stream)
        except ProblemError as problem:
            is_unavailable = problem.status in (503, 504) or problem.kind == "too_many"
            if not is_unavailable or request.has_response_started:
                raise
            if problem.status == 504:
                with suppress(ProblemError):  # A rejection would wrongly imply that the tasks were not accepted.
                    return await _store(service, request, shard, submission, seed, was_sent=True)
                raise
    return await _store(service, request, shard, submission, seed)


async def _store(
    service: HttpService,
    request: HttpRequest,
    shard: str,
    submission: Submission,
    seed: TaskId,
    *,
    was_sent: bool = False,
) -> web.StreamResponse:
    """Check what this shard can check, and store the submission together with its tasks, without their arguments.

    Task configs, and handlers and strategies that only the other shard provides, are checked on delivery.
    """
    remote = RemoteSubmission(submission.body, submission.key, seed)
    shard_map = service.shards.map
    change = msgspec.structs.replace
    async with service.admission.admit_submission(submission.count_tasks(), len(remote.body), request.timeout_s()):
        requests = [change(task, config=None, allow_unknown_handler=True) for task in submission.decode(service)]
        tasks = await submission.build(requests, derive_ids(seed, shard_map.tag_of_shard(shard)))
        require_valid_tasks(
            service, request.caller, [change(task, strategy=None) for task in requests], submission.prefix
        )
        if (rejection := check_dependency_shards(shard_map, shard, tasks)) is not None:
            raise problem_from_outcome(rejection)
        tasks = [change(task, args=b"") for task in tasks]
        return await submit_to_outbox(service, request, tasks, remote, was_sent=was_sent)
