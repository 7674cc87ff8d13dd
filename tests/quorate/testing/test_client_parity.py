"""Tests that every operation of `quorate.Client` works on a simulated cluster, and does so reproducibly.

If `test_scenarios_call_every_client_operation` fails, call the new operation in one of the scenarios.
"""

import inspect
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import quorate
from quorate.client.coordination.grants import GrantBase
from quorate.client.runner import BlockingWrapper
from quorate.testing import Cluster, UnsupportedOperationError
from quorate.testing.backend import UNSUPPORTED
from quorate.testing.client import SimulatedClient

Scenario = Callable[[Cluster], None]
SCENARIOS: list[Scenario] = []


def scenario(function: Scenario) -> Scenario:
    SCENARIOS.append(function)
    return function


@quorate.task("parity.double")
def double(n: int) -> int:
    return 2 * n


@quorate.task("parity.fail_once")
def fail_once() -> str:
    if quorate.current().attempt == 1:
        quorate.current().checkpoint("first")
        quorate.current().checkpoint("second")
        raise quorate.Fail("first attempt")
    return str(quorate.current().restored)


@quorate.task("parity.flag")
def read_flag() -> bool:
    return quorate.current().flag("beta")


@quorate.task("parity.stock", idempotent=True)
def count_stock() -> int:
    quorate.current().sleep(10)
    return quorate.current().attempt


def held(n: int) -> dict[str, Any]:
    return double.options(held=True).request(n)


@scenario
def submissions(cluster: Cluster) -> None:
    assert cluster.run(double, 1) == cluster.run(double.request(1)) == 2
    assert list(cluster.map(double, range(3))) == [0, 2, 4]
    assert cluster.options(priority=5).submit(double, 2).result() == 4
    assert quorate.gather(cluster.submit_many([double.request(1), double.request(2)]), timeout=5) == [2, 4]
    handle = cluster.submit(held(3))
    assert (handle.state, handle.done(), handle.info().id) == ("held", False, handle.id)
    assert cluster.why(handle.id).state == "held"
    assert cluster.diagnostics.placement(handle.id).id == handle.id
    cluster.ready(handle.id)
    assert cluster.task(handle.id).result() == cluster.task(handle.id).future().result().result == 6
    assert len(cluster.diagnostics.timeline(handle.id)) >= 3
    assert [part.status for part in cluster.logs(handle.id, follow=True)] == ["unavailable"]
    assert cluster.diagnostics.progress(handle.id).status == "not_running"
    first, second = cluster.submit_many([held(1), held(2)])
    assert first.cancel()
    assert cluster.cancel(second.id).state == cluster.task(first.id).info().state == "cancelled"
    assert [task.id for task in cluster.tasks(state="cancelled")] == [second.id, first.id]
    assert cluster.count(state="cancelled") == 2


@quorate.workflow("parity.approve")
def approve() -> list[int]:
    return [quorate.Signal("number", int).get() for _ in range(2)]


@scenario
def workflows(cluster: Cluster) -> None:
    cluster.register(approve)
    handle = cluster.submit(approve)
    handle.signal("number", 1)
    cluster.signal(handle.id, quorate.Signal("number", int), 2)
    assert handle.result() == [entry.value for entry in cluster.journal(handle.id) if entry.value] == [1, 2]


@scenario
def retries_and_checkpoints(cluster: Cluster) -> None:
    handle = cluster.submit(fail_once)
    assert isinstance(handle.exception(), quorate.TaskFailedError)
    newest, oldest = cluster.checkpoints.list(handle.id)
    assert (newest.state, oldest.state) == ("second", "first")
    cluster.checkpoints.restore(handle.id, oldest.checkpoint)
    cluster.retry(handle.id)
    assert cluster.task(handle.id).result() == "first"
    other = cluster.submit(fail_once)
    other.exception()
    assert other.retry().result() == "second"


@scenario
def events(cluster: Cluster) -> None:
    handle = cluster.options(delay=2).submit(double, 1)
    event = next(cluster.events(state="succeeded"))
    assert event.data["task"] == handle.id


@scenario
def bulk_actions(cluster: Cluster) -> None:
    waiting = cluster.submit_many([held(1), held(2)])
    failed = cluster.submit(fail_once)
    failed.exception()
    assert cluster.bulk.preview("cancel", state="held").matched == 2
    cluster.bulk.set_priority(7, state="held")
    assert waiting[0].info().priority == 7
    cluster.bulk.cancel(state="held")
    cluster.bulk.retry(handler="parity.fail_once")
    assert cluster.task(failed.id).result() == "second"
    cluster.bulk.purge(state="cancelled")
    assert list(cluster.tasks(state="cancelled")) == []
    (readied,) = cluster.submit_many([held(12345)])
    assert cluster.bulk.ready(search="12345").done == 1
    assert readied.exception() is None


@scenario
def schedules(cluster: Cluster) -> None:
    schedules = cluster.schedules
    schedules.set("nightly", "30 2 * * *", double.request(4), zone="Europe/Berlin")
    assert [schedule.name for schedule in schedules.list()] == [schedules.get("nightly").name] == ["nightly"]
    assert len(schedules.next("nightly", 2)) == 2
    assert schedules.pause("nightly").paused
    assert not schedules.resume("nightly").paused
    handle = schedules.trigger("nightly")
    assert handle is not None
    assert handle.result() == 8
    schedules.delete("nightly")
    assert not schedules.list()


@scenario
def key_values(cluster: Cluster) -> None:
    version = cluster.kv.put("stock", 1)
    assert cluster.kv.increment("stock", 2) == cluster.kv.get("stock").value == cluster.value("stock") == 3
    with pytest.raises(quorate.RequestRejectedError):
        cluster.kv.put("stock", 0, expect=version)
    cluster.kv.delete("stock")
    cluster.kv.put("offer", True, ttl=5)
    assert [entry.key for entry in cluster.kv.list()] == ["offer"]
    cluster.run(7)
    assert list(cluster.kv.list()) == []


@scenario
def configs_and_namespaces(cluster: Cluster) -> None:
    cluster.configs.set("quick", timeout=70)
    assert cluster.configs.list() == [cluster.configs.get("quick")]
    assert cluster.options(config="quick").submit(double, 1).info().timeout == 70
    cluster.configs.delete("quick")
    cluster.namespaces.set("shop", closed=True)
    assert cluster.namespaces.get("shop") in list(cluster.namespaces.list())
    with pytest.raises(quorate.RequestRejectedError, match="closed"):
        cluster.options(namespace="shop").submit(double, 1)
    cluster.namespaces.reset("shop")
    assert cluster.options(namespace="shop").run(double, 1) == 2


@scenario
def rollouts(cluster: Cluster) -> None:
    cluster.rollouts.start("beta", kind="flag", percent=100)
    assert cluster.run(read_flag)
    cluster.rollouts.rollback("beta")
    assert not cluster.run(read_flag)
    cluster.rollouts.start("beta", kind="flag", percent=1)
    cluster.rollouts.promote("beta")
    assert cluster.run(read_flag)
    assert [rollout.name for rollout in cluster.rollouts.list()] == [cluster.rollouts.get("beta").name]
    cluster.rollouts.delete("beta")


@scenario
def pauses_and_breakers(cluster: Cluster) -> None:
    pause = cluster.pause("handler", "parity.double")
    handle = cluster.submit(double, 1)
    cluster.run(2)
    assert (cluster.operations.pauses(), handle.done()) == ([pause], False)
    cluster.resume("handler", "parity.double")
    assert handle.result() == 2

    @quorate.task("parity.broken", breaker=quorate.Breaker(failures=1))
    def broken() -> None:
        raise ConnectionError

    cluster.register(broken)
    cluster.submit(broken).exception()
    assert ("parity.broken", "open") in [(breaker.name, breaker.state) for breaker in cluster.operations.breakers()]
    assert "parity.broken" in [group.handler for group in cluster.diagnostics.open_failures().groups]
    cluster.operations.reset_breaker("handler", "parity.broken")
    assert "open" not in [breaker.state for breaker in cluster.operations.breakers()]


@scenario
def maintenance(cluster: Cluster) -> None:
    operations = cluster.operations
    assert cluster.cluster().leader == cluster.leader
    assert len(cluster.endpoints) == 3
    assert not cluster.operations.shards().shards
    follower = next(peer for peer in cluster.peers if peer != cluster.leader)
    assert operations.transfer_leadership(follower).leader == cluster.leader == follower
    assert operations.raise_level().level >= 1
    assert operations.erase().erased == operations.erasure().erased == list(cluster.peers)
    assert operations.drain(follower).state == "drained"
    cluster.resume("peer", follower)
    chunks: list[bytes] = []
    operations.backup(chunks.append)
    assert chunks
    assert not operations.join_tokens()
    with pytest.raises(quorate.NotFoundError):
        operations.revoke_join_token("abcdefgh")
    assert operations.revoke(certificates=["00:5F:3A"]).pending == []
    assert [entry.id for entry in operations.revocations()] == ["certificate:5f3a"]
    operations.delete_revocation("certificate:5f3a")
    assert not operations.revocations()
    cluster.kill(follower)
    cluster.run(8)
    assert [failure.peer for failure in operations.failures()] == [follower]


@scenario
def unsupported_operations(cluster: Cluster) -> None:
    calls: dict[str, Callable[[], object]] = {
        "operations.add_member": lambda: cluster.operations.add_member("d"),
        "operations.remove_member": lambda: cluster.operations.remove_member("a"),
        "operations.create_join_token": cluster.operations.create_join_token,
        "operations.reload": lambda: cluster.operations.reload("a"),
    }
    assert calls.keys() == UNSUPPORTED.keys()
    for name, call in calls.items():
        with pytest.raises(UnsupportedOperationError, match=f"{name} is not available in a simulated cluster"):
            call()


@scenario
def partitions(cluster: Cluster) -> None:
    handle = cluster.options(partition=quorate.Partition(on_partition="continue", on_conflict="ask")).submit(
        count_stock
    )
    cluster.run(1)
    peer = handle.info().peer
    assert peer is not None
    isolated = cluster.via(peer)
    with cluster.partition(peer):
        cluster.run(20)
        kept, dropped = (isolated.outbox.put(double.request(n)) for n in (1, 2))
        isolated.outbox.delete(dropped.number)
        assert isolated.island == (peer,)
        assert isolated.outbox.get(kept.number) in isolated.outbox.list()
        assert isolated.reconciliations.pending_upload().pending_uploads == 1
    cluster.run(10)
    assert cluster.task(kept.ids[0]).result() == 2
    reconciliations = cluster.reconciliations
    (upload,), (conflict,) = reconciliations.list(), reconciliations.conflicts()
    assert (reconciliations.get(upload.id).peer, reconciliations.conflict(conflict.id).task) == (peer, handle.id)
    reconciliations.resolve(conflict.id, "cluster")
    assert not reconciliations.conflicts(phase="open")


@scenario
def workflow_messages(cluster: Cluster) -> None:
    opening, add = quorate.Signal("opening", int), quorate.Update("add", int, int)
    balance = quorate.Published("balance", int)

    @quorate.workflow("parity.account")
    def account() -> None:
        total = opening.get()
        for _ in range(3):
            request = add.get()
            total += request.value
            balance.set(total)
            request.reply(total)

    cluster.register(account)
    submitter = cluster.options(unique_key="ada")
    started = submitter.signal_with_start(account, opening, 10)
    handle = cluster.find(account, unique_key="ada")
    assert handle.id == started.id
    assert submitter.update_with_start(account, add, 1) == 11
    assert handle.update(add, 2) == 13
    assert cluster.update(handle.id, add, 3) == 16
    handle.result()
    assert cluster.read(handle.id, balance) == handle.read(balance)
    assert handle.read(balance).value == cluster.read_all(handle.id).values["balance"].value == 16


@scenario
def locks(cluster: Cluster) -> None:
    with cluster.connect() as other, cluster.lock("door", ttl=2) as grant:
        cluster.run(10)
        assert (grant.lost, grant.has_ended, grant.fences) == (False, False, {"door": grant.fence})
        assert cluster.now < grant.trusted_until <= cluster.now + 2
        assert list(cluster.coordination.locks()) == [other.lock("door").info()]
        with pytest.raises(quorate.ConflictError):
            other.lock("door").acquire(wait=1)
        other.semaphore("pool", 1).acquire()
    cluster.semaphore("pool", 1).acquire(wait=0).release()
    turn = cluster.ring("token").acquire()
    assert cluster.ring("token").force_release("test") == [turn.fence]
    cluster.run_until(lambda: turn.lost)


@scenario
def elections(cluster: Cluster) -> None:
    election, workers = cluster.election("primary", value="old"), cluster.membership("workers", member="w1")
    leadership = election.campaign()
    leadership.proclaim("new")
    leader = election.leader()
    assert leader is not None
    assert (leader.value, next(election.observe())) == ("new", leader)
    workers.join()
    assert len(workers.members()) == len(next(workers.observe())) == 1


@scenario
def barriers_and_votes(cluster: Cluster) -> None:
    @quorate.task("parity.arrive")
    def arrive() -> None:
        quorate.current().sleep(1)
        quorate.current().arrive("start", 2)

    cluster.register(arrive)
    cluster.submit(arrive)
    assert cluster.barrier("start", 2).wait().state == "passed"
    phase = cluster.barrier("phase", 1, style="double")
    phase.wait()
    phase.leave()
    cluster.submit(arrive).result()
    start = cluster.barrier("start", 2)
    assert [found.present for found in cluster.coordination.barriers()] == [start.info().present] == [1]
    start.release("passed")
    vote = cluster.vote("deploy")
    vote.propose("v2", ["ann", "bob", "eve"])
    vote.cast("ann", "yes")
    assert [found.name for found in cluster.coordination.votes()] == [vote.info().name] == ["deploy"]
    assert vote.close().state == vote.result().state != "open"


def run_scenario(function: Scenario, cluster: Cluster) -> None:
    cluster.register(sys.modules[__name__])
    function(cluster)


@pytest.mark.exhaustive
@pytest.mark.parametrize("function", SCENARIOS, ids=lambda function: function.__name__)
def test_operations_work_in_simulated_cluster(cluster: Cluster, function: Scenario) -> None:
    run_scenario(function, cluster)


def run_all_scenarios() -> list[str]:
    digests = []
    for function in SCENARIOS:
        with Cluster(seed=5) as cluster:
            run_scenario(function, cluster)
            digests.append(cluster.digest)
    return digests


@pytest.mark.slow
def test_same_seed_gives_same_run_of_every_scenario() -> None:
    assert run_all_scenarios() == run_all_scenarios()


def public_operations() -> Iterator[tuple[type, str, Any]]:
    """Yield the public methods and properties of the blocking client and of every object that it returns."""
    classes = {*quorate.Client.__mro__, quorate.Handle}
    pending: list[type] = [BlockingWrapper, GrantBase]
    while pending:
        classes.add(found := pending.pop())
        subclasses: list[type] = found.__subclasses__()
        pending += [subclass for subclass in subclasses if not subclass.__name__.startswith("Async")]
    for cls in classes:
        for name, member in vars(cls).items():
            is_operation = inspect.isfunction(member) or isinstance(member, property)
            if is_operation and not name.startswith("_") and cls.__module__.startswith("quorate.client"):
                yield cls, name, member


@pytest.mark.slow
def test_scenarios_call_every_client_operation(monkeypatch: pytest.MonkeyPatch) -> None:
    missing: set[str] = set()

    def track(label: str, function: Any) -> Any:
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            missing.discard(label)
            return function(*args, **kwargs)

        missing.add(label)
        return wrapper

    for cls, name, member in list(public_operations()):
        label = f"{cls.__name__}.{name}"
        tracked = property(track(label, member.fget)) if isinstance(member, property) else track(label, member)
        monkeypatch.setattr(cls, name, tracked)
    assert {"Resources.ready", "Schedules.set", "Barrier.wait", "Leadership.proclaim", "Handle.result"} <= missing
    run_all_scenarios()
    assert sorted(missing) == []


def test_cluster_hides_no_attribute_of_client() -> None:
    with quorate.Client() as client:
        inherited = {name for name in dir(client) if not name.startswith("__")}
    overridden = inherited & {*vars(Cluster), *vars(SimulatedClient)} - {"_abc_impl"}
    assert overridden == {"close", "run", "_submit", "_make_runner"}
