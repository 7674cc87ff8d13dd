"""Delivers the submissions that this peer's outbox holds for other shards.

Invariants:
- The entries for one shard are delivered in order, except that a namespace that is over its quota or is being
  transferred does not delay others.
- Every attempt derives the same task IDs and idempotency keys from the entry's seed, so the tasks are created once.
  No attempt is made after those keys may have expired.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Final

import msgspec

from quorate.api import tasks as api
from quorate.api.endpoint import JSON
from quorate.api.tasks import LINKS_HEADER
from quorate.consensus.islands.outbox import QUOTA_REJECTIONS, OutboxEntry, RemoteSubmission
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.conversion.blobs import find_blobs, size_of
from quorate.conversion.uploads import find_documents
from quorate.node.admission.errors import ProblemError
from quorate.node.http.blob_gateway import BlobGateway, transfer_s
from quorate.node.http.gateway import PeerGateway
from quorate.node.http.shards.blobs import upload_local_blobs
from quorate.node.http.shards.client import ShardClient, ShardRequest
from quorate.node.http.shards.ownership import Ownership
from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import TaskId

SEED_HEADER: Final = "Quorate-Outbox-Seed"
"""The value from which the recipient derives the task IDs. Only a peer may send it."""
WAITED_HEADER: Final = "Quorate-Outbox-Waited"
"""The value for `NewTask.waited_ms`. It is ignored without `SEED_HEADER`."""
TIMEOUT_S: Final = 4.0
BYTES_PER_S: Final = 50_000
"""The slowest link that a large submission is given time for."""
PAUSE_S: Final = 0.5
RETRY_STATUSES: Final = frozenset({401, 408, 429, 500, 502, 503, 504})
NOT_DELIVERED_STATUSES: Final = frozenset({401, 429, 503})


class _Accepted(msgspec.Struct):
    """The IDs in the response to a single task or a batch."""

    id: str = ""
    tasks: list["_Accepted"] = []


def derive_ids(seed: TaskId, tag: str) -> Callable[[], TaskId]:
    """Return a function that generates the IDs of a submission for the shard with the given tag."""
    numbers = count()
    return lambda: ulid.with_tag(ulid.derive(seed, next(numbers)), tag)


@dataclass
class OutboxDelivery:
    peer: Peer
    gateway: PeerGateway
    blobs: BlobGateway
    ownership: Ownership
    client: ShardClient

    def start(self, entry: OutboxEntry) -> None:
        """Start delivering to the shard of a waiting entry, unless that is already in progress."""
        shard = self._shard_of(entry)
        self.client.tasks.start(f"outbox to {shard}", partial(self._deliver_all, shard))

    def _shard_of(self, entry: OutboxEntry) -> str:
        return self.ownership.map.shard_of(entry.namespaces[0])

    async def _deliver_all(self, shard: str) -> None:
        waiting = self.peer.outbox.remote
        while True:
            for entry in waiting.values():
                self.start(entry)  # Its namespace may have moved to another shard.
            entries = [entry for entry in waiting.values() if self._shard_of(entry) == shard]
            if not entries:
                return
            if not await self._deliver_in_order(shard, entries):
                await asyncio.sleep(PAUSE_S)

    async def _deliver_in_order(self, shard: str, entries: list[OutboxEntry]) -> bool:
        """Return whether all entries were delivered or permanently rejected."""
        outbox = self.peer.outbox
        blocked = set[str]()
        for entry in entries:
            if entry.number not in outbox.remote or entry.number in outbox.sending_remote:
                continue  # It was deleted, or the worker of its previous shard is still sending it.
            if outbox.may_be_forgotten(entry.number):
                outbox.give_up(entry)
                self.gateway.wake()
                continue
            if not blocked.isdisjoint(entry.namespaces):
                continue
            outbox.sending_remote.add(entry.number)
            sent_at = self.peer.now()
            try:
                outbox.settle(entry, await self._deliver(shard, entry))
                self.gateway.wake()
            except ProblemError as problem:
                if problem.status not in NOT_DELIVERED_STATUSES or problem.kind == "unknown":
                    outbox.maybe_delivered.setdefault(entry.number, sent_at)
                if problem.kind == "wrong_shard":
                    self.ownership.suspect(shard)
                elif problem.kind not in QUOTA_REJECTIONS:
                    return False
                blocked.update(entry.namespaces)
            finally:
                outbox.sending_remote.discard(entry.number)
        return not any(entry.number in outbox.remote for entry in entries)

    async def _deliver(self, shard: str, entry: OutboxEntry) -> Outcome:
        """Send one entry, and return its final outcome. Raise `ProblemError` if it must be sent again."""
        submission = entry.remote
        assert submission is not None
        credentials = self.client.assert_principal(entry.principal)
        try:
            await upload_local_blobs(self.blobs, self.client, shard, credentials, find_blobs(submission.body))
            request = self._build_request(entry, submission)
            accepted = (await self.client.send(shard, request, api.SUBMIT.status)).decode(_Accepted)
        except ProblemError as problem:
            if problem.status in RETRY_STATUSES or problem.kind == "unknown":
                raise
            if entry.number in self.peer.outbox.maybe_delivered:
                # The recipient checks permissions and arguments before it looks up the idempotency keys.
                return Unknown(f"an earlier attempt may have succeeded; the retry was rejected: {problem.detail}")
            return Refused(problem.kind, problem.detail)
        return Done([task.id for task in accepted.tasks or [accepted]])

    def _build_request(self, entry: OutboxEntry, submission: RemoteSubmission) -> ShardRequest:
        headers = {
            **self.client.assert_principal(entry.principal),
            "Content-Type": JSON,
            LINKS_HEADER: "link",
            SEED_HEADER: submission.seed,
            WAITED_HEADER: str(self.peer.outbox.measure_wait_ms(entry)),
        }
        optional = {"Idempotency-Key": _quote(submission.key), "traceparent": entry.tasks[0].trace}
        return ShardRequest(
            method=api.SUBMIT.method,
            target=api.SUBMIT.path,
            headers=headers | {name: value for name, value in optional.items() if value},
            body=submission.body,
            timeout_s=TIMEOUT_S + len(submission.body) / BYTES_PER_S,
            wait_s=transfer_s(sum(map(size_of, find_documents(submission.body)))),
            before_send=partial(self._record_sending, entry.number),
        )

    async def _record_sending(self, number: int) -> None:
        self.peer.outbox.record_sending(number)
        await self.gateway.flush(TIMEOUT_S)


def _quote(key: str) -> str:
    """Quote an idempotency key, because the recipient removes the quotes of one that happens to have them."""
    return '"' + key.replace("\\", "\\\\").replace('"', '\\"') + '"' if key else ""
