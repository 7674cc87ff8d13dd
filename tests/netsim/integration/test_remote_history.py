"""A worker keeps no history, and its lookups must give what a permanent peer's would."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, PurgeTasks, Refused
from quorate.consensus.protocol.handler_rpc import FindTask, RpcResponse, TaskReply
from quorate.consensus.protocol.messages import MAX_QUERIES, LookupReply
from quorate.consensus.replica.lookup import SubmissionLookup, look_up_submission
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.task import NewTask, State, TaskOptions
from tests.netsim.cluster import ReplyRecorder, commit, wait_for_reply
from tests.netsim.temporary import (
    get_leader,
    is_forgotten,
    join,
    start_with_worker,
    submit_task,
    wait_for_state,
    wait_until_only_in_history,
)

TIMED_OUT = "timed out"
FAILING = HandlerBehavior(0.01, 1)


def begin_search(world: World, peer: Peer, function: Callable[[Peer], Any], within_s: float = 20.0) -> list[Any]:
    """Return the list to which the result will be added."""
    results: list[Any] = []
    deadline = peer.now() + within_s
    peer.replica.lookups.search(partial(function, peer), deadline, results.append, partial(results.append, TIMED_OUT))
    world.wake(peer.id)
    return results


def await_result(world: World, results: list[Any]) -> Any:
    assert world.run_until(lambda: bool(results), 25.0)
    (result,) = results
    return result


def search(world: World, peer: Peer, function: Callable[[Peer], Any]) -> Any:
    return await_result(world, begin_search(world, peer, function))


def find_key(peer: Peer) -> Any:
    return peer.ports.history.find_key("default", "old")


def hold_replies(worker: Peer) -> tuple[list[tuple[str, LookupReply]], Callable[[], None]]:
    """Keep the answers from a worker. Return their list, and a function that delivers them."""
    handlers = worker.replica.handlers = dict(worker.replica.handlers)
    handle = handlers[LookupReply]
    held: list[tuple[str, LookupReply]] = []
    handlers[LookupReply] = lambda sender, message: held.append((sender, message))

    def release() -> None:
        handlers[LookupReply] = handle
        for sender, message in held:
            handle(sender, message)

    return held, release


def test_lookups_of_a_submission_give_the_same_results_as_on_a_voter() -> None:
    world, worker = start_with_worker()
    leader = get_leader(world)
    debounced = TaskOptions(unique_key="unique", debounce_ms=10)
    old = submit_task(world, key="old")
    failed = submit_task(world, FAILING, options=debounced)
    wait_until_only_in_history(world, failed)
    wait_until_only_in_history(world, old)
    assert worker.find(old) is None

    def look_up(**fields: Any) -> Any:
        tasks = [NewTask(leader.new_id(), HANDLER, b"{}", **fields)]
        result = search(world, worker, lambda peer: look_up_submission(peer.replica, tasks))
        assert result == look_up_submission(leader.replica, tasks)
        assert isinstance(result, SubmissionLookup | Refused)
        return result

    unknown = leader.new_id()
    assert list(look_up(key="old").duplicates.values()) == [old]
    assert look_up(key="old", digest=b"another request").reason == "key_reused"
    assert not look_up(key="new").duplicates
    assert len(look_up(after=(old, failed)).found) == 2
    assert look_up(after=(unknown,)).missing == unknown
    assert look_up(options=debounced).new_tasks[0].supersedes == failed
    responses: list[RpcResponse] = []
    worker.handler_rpc.handle(FindTask(Address(namespace="default", key="old"), "", None), responses.append)
    world.wake(worker.id)
    assert await_result(world, responses) == TaskReply(old, "default", State.SUCCEEDED)


@pytest.mark.parametrize("page_bytes", [1, 1 << 20])
def test_search_fetches_more_rows_than_fit_in_one_request_or_reply(page_bytes: int) -> None:
    world, worker = start_with_worker(peers=1, history_page_bytes=page_bytes)
    keys = [f"key {n}" for n in range(MAX_QUERIES + 10)]
    for key in (*keys[:2], keys[-1]):
        wait_for_state(world, submit_task(world, key=key))

    def find_all(peer: Peer) -> list[Any]:
        return [peer.ports.history.find_key("default", key) for key in keys]

    rows = search(world, worker, find_all)
    assert rows == find_all(get_leader(world))
    assert len(list(filter(None, rows))) == 3


def test_row_that_is_purged_during_a_search_is_not_found() -> None:
    world, worker = start_with_worker(peers=1)
    ended = wait_until_only_in_history(world, submit_task(world, key="old"))
    held, release = hold_replies(worker)
    results = begin_search(world, worker, find_key)
    assert world.run_until(lambda: bool(held), 1.0)
    assert all(held[0][1].rows)
    commit(world, "a", PurgeTasks((purge_target(ended),), worker.machine.index))
    assert world.run_until(lambda: worker.machine.is_purged(ended.end_seq), 0.5)
    release()
    assert await_result(world, results) is None


def test_task_that_is_retried_during_a_search_is_found_with_its_new_outcome() -> None:
    world, worker = start_with_worker(peers=1)
    leader = get_leader(world)
    task = submit_task(world, FAILING, key="old")
    assert wait_until_only_in_history(world, task).state is State.FAILED
    held, release = hold_replies(worker)
    results = begin_search(world, worker, find_key)
    assert world.run_until(lambda: bool(held), 1.0)
    reply = ReplyRecorder()
    leader.retry(task, leader.now() + 1.0, reply)
    world.wake(leader.id)
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done)
    assert world.run_until(lambda: task in worker.machine.tombstones, 0.5)
    release()
    assert await_result(world, results) == find_key(leader)


def test_task_that_ends_during_a_search_is_found() -> None:
    world, worker = start_with_worker(peers=1)
    held, release = hold_replies(worker)
    results = begin_search(world, worker, find_key)
    assert world.run_until(lambda: bool(held), 1.0)
    task = submit_task(world, key="old")
    assert world.run_until(lambda: task in worker.machine.tombstones, 0.5)
    release()
    assert await_result(world, results).id == task


def test_peer_that_lags_behind_the_worker_gives_no_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    world, worker = start_with_worker()
    leader = get_leader(world)
    lagging, current = [peer for peer in world.live_peers() if peer is not leader]
    with world.fault("stall", leader.id, to=(lagging.id,)):
        task = submit_task(world, key="old")
        assert world.run_until(lambda: task in worker.machine.tombstones, 0.5)
        for peer in (leader, current):
            monkeypatch.setattr(peer.ports.history, "unavailable_reason", lambda: "it is being checked")
        results = begin_search(world, worker, find_key)
        world.run(0.5)
        assert find_key(lagging) is None
        assert not results
    assert await_result(world, results).id == task


def test_incomplete_history_gives_no_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    world, worker = start_with_worker()
    task = wait_for_state(world, submit_task(world, key="old")).id
    answers = []
    for peer in sorted(world.live_peers(), key=lambda peer: not peer.raft.leading):
        answers.append(search(world, worker, find_key).id)
        monkeypatch.setattr(peer.ports.history, "find_key", lambda _namespace, _key: None)
        monkeypatch.setattr(peer.ports.history, "unavailable_reason", lambda: "it is being checked")
    assert answers == [task] * 3
    assert await_result(world, begin_search(world, worker, find_key, within_s=1.0)) == TIMED_OUT


def test_search_waits_for_the_log_and_begins_again_after_a_snapshot() -> None:
    world, worker = start_with_worker(workers=2, snapshot_entries=10, keep_entries=1)
    join(world, "w2")
    installed = worker.raft.counters.snapshots_installed
    with world.fault("partial", "w1", to=("leader",)):
        wait_for_state(world, submit_task(world))
        results = begin_search(world, worker, find_key)
        world.run(2.5)
        assert not results, "a follower has answered, but from a later log index"
        task = submit_task(world, key="old")
        for _ in range(8):
            wait_for_state(world, submit_task(world))
        wait_for_state(world, task)
    assert await_result(world, results).id == task
    assert worker.raft.counters.snapshots_installed > installed


def test_stopping_worker_commits_an_outcome_that_still_needs_a_lookup() -> None:
    world, worker = start_with_worker()
    held, release = hold_replies(worker)
    task = submit_task(world, HandlerBehavior(0.01, 0, recalls=1))
    assert world.run_until(lambda: bool(held), 1.0)
    world.workers["w1"].stop()
    world.run(0.5)
    assert worker.replica.closing
    release()
    assert world.run_until(lambda: is_forgotten(world, worker), 2.0)
    ended = wait_for_state(world, task)
    assert (ended.state, ended.attempt) == (State.SUCCEEDED, 1)
