"""A wait lasts for as long as its caller has asked, even if an outage outlasts the client's own timeouts."""

from collections.abc import Callable
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

pytestmark = pytest.mark.slow

OUTAGE_S = 45

stage = quorate.Published("stage", int)
question = quorate.Update("question", int, int)


@quorate.workflow
def answer_late() -> int:
    quorate.sleep(20)
    stage.set(7)
    return 7


@quorate.workflow
def reply_late() -> None:
    request = question.get()
    quorate.sleep(20)
    request.reply(request.value)


WAITS: dict[str, Callable[[quorate.Handle[int]], Any]] = {
    "result": lambda handle: handle.result(),
    "result with a timeout": lambda handle: handle.result(timeout=300),
    "gather": lambda handle: quorate.gather([handle])[0],
    "future": lambda handle: handle.future().result().result,
    "published value": lambda handle: handle.read(stage, after=0).value,
}


@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("killed", ["abc", "ab"])
def test_wait_outlasts_outage(cluster: Cluster, caplog: pytest.LogCaptureFixture, wait: str, killed: str) -> None:
    cluster.register(answer_late)
    handle: quorate.Handle[int] = cluster.submit(answer_late)
    cluster.kill(*killed, for_s=OUTAGE_S)
    assert WAITS[wait](handle) == 7
    assert caplog.text.count("the client keeps waiting") == 1


def test_wait_for_reply_outlasts_outage(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.client.signals.FIRST_POLL_S", 0.0)  # The cluster confirms the update at once.
    cluster.register(reply_late)
    handle = cluster.submit(reply_late)
    cluster._world.after(5.0, lambda: cluster.kill(*cluster.peers, for_s=OUTAGE_S))
    assert handle.update(question, 7) == 7


def test_wait_ends_at_its_own_timeout_during_outage(cluster: Cluster) -> None:
    handle = cluster.options(delay=5).submit("builtin.noop")
    cluster.kill(*cluster.peers)
    with pytest.raises(TimeoutError):
        handle.result(timeout=OUTAGE_S)


def test_client_that_has_never_reached_the_cluster_does_not_wait(cluster: Cluster) -> None:
    task = cluster.submit("builtin.noop").id
    cluster.kill("a")
    with pytest.raises(quorate.ConnectError):
        cluster.connect("a").task(task).result()


def test_event_stream_misses_nothing_if_its_peer_fails_before_the_first_event(cluster: Cluster) -> None:
    handle = cluster.options(delay=20).submit("builtin.noop")
    follower = next(peer for peer in cluster.peers if peer != cluster.leader)
    others = [peer for peer in cluster.peers if peer != follower]
    events = cluster.connect(follower, *others).events(state="succeeded")
    cluster._world.after(5.0, lambda: cluster.freeze(follower))
    assert next(events).data["task"] == handle.id


def test_wait_for_vote_outlasts_outage(cluster: Cluster) -> None:
    vote = cluster.vote("release")
    vote.propose("1.0", ["ann"], timeout=20)
    cluster.kill(*cluster.peers, for_s=OUTAGE_S)
    assert vote.result().state != "open"


@pytest.mark.parametrize("outage_starts_s", [0.0, 2.0])
@pytest.mark.parametrize("killed", ["abc", "ab"])
def test_candidate_outlasts_outage(cluster: Cluster, killed: str, outage_starts_s: float) -> None:
    leadership = cluster.connect().election("primary").campaign()
    candidate = cluster.connect()
    candidate.cluster()
    cluster._world.after(outage_starts_s, lambda: cluster.kill(*killed, for_s=OUTAGE_S))
    cluster._world.after(OUTAGE_S + 10, leadership._acquisition.session.mark_ended)
    assert candidate.election("primary").campaign(wait=300).fence > leadership.fence


def test_lock_request_ends_with_its_wait_during_outage(cluster: Cluster) -> None:
    cluster.lock("report").acquire().release()
    cluster.kill(*cluster.peers)
    with pytest.raises(quorate.ConnectError):
        cluster.lock("report").acquire(wait=0)


def test_only_the_cluster_ends_a_wait_at_a_barrier(cluster: Cluster) -> None:
    cluster._world.after(2.0, lambda: cluster.kill(*cluster.peers, for_s=OUTAGE_S))
    with pytest.raises(quorate.ConflictError) as raised:
        cluster.barrier("start", parties=2).wait(timeout=2 * OUTAGE_S)
    assert raised.value.kind == "timed_out"


def test_download_of_large_result_outlasts_outage(cluster: Cluster) -> None:
    value = "x" * 300_000
    handle = cluster.submit("builtin.echo", value)
    assert handle.exception() is None
    cluster.kill(*cluster.peers, for_s=OUTAGE_S)
    assert handle.result() == [value]
