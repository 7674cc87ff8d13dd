"""Tests for clients whose peer freezes, and for handles whose task another process retries."""

import asyncio

import pytest

import quorate
from quorate.api.tasks import RETRY
from quorate.testing import Cluster


@pytest.mark.exhaustive
@pytest.mark.parametrize("read", ["result", "gather", "state", "as_completed", "async"])
def test_handle_notices_a_retry_by_another_process(cluster: Cluster, read: str) -> None:
    errors = ["the bank is down"]

    @quorate.task("t.pay")
    def pay() -> str:
        if errors:
            raise quorate.Fail(errors.pop())
        return "paid"

    cluster.register(pay)
    handle = pay.submit()
    async_handle = pay.ahandle(handle.id)
    assert handle.future().result().state == "failed"
    assert handle.exception() is not None
    assert asyncio.run(async_handle.exception()) is not None
    cluster.connect()._runner.run(lambda core: core.transport.call(RETRY, handle.id))
    if read == "state":
        assert handle.state != "failed"
    elif read == "as_completed":
        assert next(quorate.as_completed([handle])).future().result().state == "succeeded"
    elif read == "async":
        assert asyncio.run(async_handle.result()) == "paid"
    assert (quorate.gather([handle])[0] if read == "gather" else handle.result()) == "paid"


def test_handle_keeps_a_failure_that_cannot_be_read_again(cluster: Cluster) -> None:
    with cluster.connect() as client:
        purged, kept = (client.options(retry={"max": 0}).submit("builtin.fail") for _ in range(2))
        assert None not in (purged.exception(), kept.exception())
        client.bulk.purge(ids=[purged.id])
        assert purged.exception(timeout=0) is not None
    assert kept.exception() is not None
    assert kept.state == "failed"


@pytest.mark.exhaustive
@pytest.mark.parametrize("call", ["run", "submit", "result", "gather"])
def test_call_leaves_a_frozen_leader_soon_after_the_election(cluster: Cluster, call: str) -> None:
    leader = cluster.leader
    others = [peer for peer in cluster.peers if peer != leader]
    client = cluster.connect(leader, *others)
    handle = client.options(where={"peer": others[0]}).submit("builtin.noop")
    cluster.freeze(leader, for_s=60)
    started = cluster.now
    if call in ("run", "submit"):
        getattr(client, call)("builtin.noop")
    else:
        _ = handle.result() if call == "result" else quorate.gather([handle])
    assert cluster.now - started < 4
