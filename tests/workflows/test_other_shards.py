"""A body signals a workflow in another shard exactly once, however long the link between the shards fails."""

from typing import Any

import pytest

import quorate
from quorate.consensus.replica.proposer import ignore
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import NewTask, StartSignal
from quorate.testing import Cluster
from tests.workflows.shard_link import DAY, Link, event, open_link, send, send_briefly, send_other_value

pytestmark = pytest.mark.slow


@pytest.fixture
def link(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Link:
    return open_link(cluster, monkeypatch)


def test_lost_responses_and_a_crash_repeat_no_signal(cluster: Cluster, link: Link) -> None:
    link.loses_responses = True
    sender = send.submit(link.recipient)
    cluster.run(5)
    cluster.lose_power(*cluster.peers, for_s=1)
    cluster.run(20)
    assert link.list_received() == [1]
    link.loses_responses = False
    sender.result()
    assert link.list_received() == [1, 1, 2]


@pytest.mark.parametrize(("fault", "received"), [("is_down", []), ("loses_responses", [1])])
def test_retry_after_a_timeout_delivers_once(cluster: Cluster, link: Link, fault: str, received: list[int]) -> None:
    setattr(link, fault, True)
    sender = send_briefly.submit(link.recipient)
    assert isinstance(sender.exception(), TimeoutError)
    assert link.list_received() == received
    setattr(link, fault, False)
    cluster.retry(sender.id)
    sender.result()
    assert link.list_received() == [1]


def test_deploy_that_changes_an_unconfirmed_signal_holds_the_sender(cluster: Cluster, link: Link) -> None:
    link.loses_responses = True
    sender = send.submit(link.recipient)
    cluster.run(2)
    cluster.deploy(send_other_value)
    cluster.run_until(lambda: sender.info().reason == "diverged", 60)
    assert link.list_received() == [1]


@pytest.mark.parametrize("days", [26, 28])
def test_retried_sender_repeats_a_signal_only_while_its_key_is_retained(
    cluster: Cluster, link: Link, days: int
) -> None:
    link.loses_responses = True
    sender = send_briefly.submit(link.recipient)
    assert isinstance(sender.exception(), TimeoutError)
    link.loses_responses = False
    cluster.run(days * DAY)
    cluster.retry(sender.id)
    if days == 26:
        sender.result()
    else:
        with pytest.raises(quorate.TaskFailedError, match=r"OutcomeUnknownError.*has not confirmed the signal event"):
            sender.result()
    assert link.list_received() == [1]


def test_key_of_a_signal_with_start_outlives_the_run_that_it_started(cluster: Cluster) -> None:
    @quorate.workflow("shards.read_one")
    def read_one() -> int:
        return event.get()

    def deliver() -> list[Any]:
        peer, signal = cluster._world.hosts[cluster.leader].live_peer, StartSignal("event", b"1", is_workflow_call=True)
        task = NewTask(peer.new_id(), read_one.name, b"{}", key="k", options=TaskOptions(unique_key="u"), signal=signal)
        peer.submit((task,), peer.now() + 5, ignore)
        cluster._world.wake(peer.id)
        cluster.run(1)
        return [run.result for run in cluster.tasks()]

    cluster.register(read_one)
    assert deliver() == [1]
    cluster.run(27 * DAY)
    assert deliver() == []
