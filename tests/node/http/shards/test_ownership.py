"""Ownership and routing with stale and conflicting cluster files.

Each shard is a real state machine with the real `Ownership` of one peer. Only Raft and HTTP are replaced by calls.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from quorate.api.shards import OwnershipInfo
from quorate.consensus.fsm.recovery import FIRST_TOKEN
from quorate.consensus.protocol.commands import (
    ChangeValue,
    Command,
    Done,
    OpenSession,
    PeerDescriptor,
    ShardIdentity,
)
from quorate.consensus.protocol.lineage import Lineage
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.settings import ShardSettings
from quorate.node.http.shards.ownership import Ownership
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.shards import ShardMap
from tests.consensus.fsm.harness import START_MS, LogHarness

NAMES = ("office", "north", "south")


class Shard:
    def __init__(self, cluster: "Cluster", name: str, default: str) -> None:
        self.cluster, self.name, self.default = cluster, name, default
        self.log = LogHarness()
        identity = ShardIdentity(name, default, f"group-{cluster.tick()}")
        self.log.done(OpenSession("p", 1, 1 << 30, PeerDescriptor("", 1, ("h",)), shard=identity))
        self.finished: set[str] = set()
        """The namespaces that have tasks in the history."""
        self.raft = SimpleNamespace(lineage=Lineage())
        self.restart({})

    def restart(self, namespaces: Mapping[str, str], *, bootstrap: bool = False) -> None:
        settings = ShardSettings(
            local=self.name,
            map=ShardMap(self.default, NAMES, namespaces),
            peers=dict.fromkeys(NAMES, ()),
            bootstrap=bootstrap,
        )
        replica = SimpleNamespace(history_complete=True, retirement="", history_floor=lambda: (0, 0))
        peer = SimpleNamespace(
            id="p", cluster="shop", machine=self.log.machine, replica=replica, wall_ms=self.cluster.tick
        )
        peer.raft = self.raft
        self.ownership = Ownership(cast(Any, peer), settings, cast(Any, self), self.list_history, cast(Any, self))
        self.ownership.fetch_revocations = lambda _shard: asyncio.sleep(0)

    def restore(self, backup: LogHarness, namespaces: Mapping[str, str], *, bootstrap: bool = False) -> None:
        self.log = backup
        self.raft.lineage = self.raft.lineage.descendant(self.cluster.tick(), "p", "")
        self.restart(namespaces, bootstrap=bootstrap)

    async def list_history(self, task_filter: Any, *_: object) -> list[Any]:
        return [object()] if task_filter.namespace in self.finished else []

    async def propose(self, command: Command, _timeout_s: float) -> None:
        await self.cluster.pause()
        self.log.wall_ms = self.cluster.tick()
        outcome = self.log.do(command)
        if not isinstance(outcome, Done):
            raise problem_from_outcome(outcome)

    async def call(self, shard: str, _endpoint: object, _timeout_s: float, target: str) -> OwnershipInfo:
        self.cluster.requests += 1
        if not self.cluster.down.isdisjoint([shard, self.name]):
            raise ProblemError(503, "shard_unreachable", "the link is down")
        self.cluster[shard].ownership.suspect(target.partition("?newer_in=")[2])
        report = msgspec.json.encode(self.cluster[shard].ownership.report())
        await self.cluster.pause()
        return msgspec.json.decode(report, type=OwnershipInfo)

    def peers_of(self, shard: str) -> list[str]:
        return [shard]

    async def fetch_public_header(self, shard: str, name: str, headers: dict[str, str]) -> str:
        is_reachable = self.cluster.down.isdisjoint([shard, self.name])
        return self.cluster[shard].ownership.describe_group(headers[name]) if is_reachable else ""

    async def resolve(self) -> None:
        with suppress(ProblemError):
            await self.ownership.resolve()

    def owns(self, namespace: str) -> bool:
        return self.log.machine.shards.check_owned(namespace) is None


class Cluster(dict[str, Shard]):
    def __init__(self, defaults: Mapping[str, str] = {}, seed: int = 0) -> None:
        self.random = Random(seed)
        self.down: set[str] = set()
        self.requests = 0
        self._wall_ms = START_MS
        super().__init__({name: Shard(self, name, defaults.get(name, "office")) for name in NAMES})

    def tick(self) -> int:
        self._wall_ms += 10
        return self._wall_ms

    async def pause(self) -> None:
        """Let other coroutines run for a seeded number of turns, so that reports and proposals arrive late."""
        for _ in range(self.random.randrange(6)):
            await asyncio.sleep(0)

    async def settle(self) -> None:
        for _ in range(8):
            await asyncio.gather(*[shard.resolve() for shard in self.values()])

    async def deploy(self, namespaces: Mapping[str, str], *names: str) -> None:
        for name in names or NAMES:
            self[name].restart(namespaces)
        await self.settle()

    def owners(self, namespace: str) -> list[str]:
        return [name for name, shard in self.items() if shard.owns(namespace)]

    def routes(self, namespace: str) -> list[str | None]:
        return [shard.ownership.find(namespace) for shard in self.values()]


async def test_shards_agree_and_then_send_nothing() -> None:
    cluster = Cluster()
    await cluster.deploy({"bakery": "north"})
    assert (cluster.owners("bakery"), cluster.routes("bakery")) == (["north"], ["north"] * 3)
    assert (cluster.owners("other"), cluster.routes("other")) == (["office"], ["office"] * 3)
    assert len({shard.ownership.version for shard in cluster.values()}) == 1
    before = cluster.requests
    await cluster.deploy({"bakery": "north"})
    assert cluster.requests == before
    assert not any(shard.ownership.problems() for shard in cluster.values())


async def test_namespace_is_not_served_until_its_new_shard_is_reachable() -> None:
    cluster = Cluster()
    await cluster.settle()
    cluster.down = {"north"}
    await cluster.deploy({"bakery": "north"})
    assert cluster.routes("bakery") == [None, None, "north"]
    assert not cluster["north"].ownership.check_ready().ok
    assert cluster["office"].ownership.check_ready().ok
    assert "the link is down" in cluster["office"].ownership.reject("bakery").detail


async def test_new_default_shard_waits_for_all_shards_unless_it_is_bootstrapped() -> None:
    cluster = Cluster()
    cluster.down = {"south"}
    await cluster.settle()
    assert cluster.owners("default") == []
    cluster["office"].restart({}, bootstrap=True)
    await cluster.settle()
    assert cluster.owners("default") == ["office"]


async def test_two_default_shards_serve_nothing_even_if_bootstrapped() -> None:
    cluster = Cluster({"north": "north"})
    for name in NAMES:
        cluster[name].restart({}, bootstrap=True)
    await cluster.settle()
    assert cluster.owners("default") == []
    assert "the cluster files conflict" in cluster["north"].ownership.problems()[0]


async def test_two_shards_that_claim_one_namespace_leave_it_to_the_choice_of_its_owner() -> None:
    cluster = Cluster()
    cluster["south"].restart({"bakery": "south"})
    await cluster.deploy({"bakery": "north"}, "office", "north")
    assert (cluster.owners("bakery"), cluster.routes("bakery")) == (["north"], ["north", "north", None])
    detail = cluster["south"].ownership.reject("bakery").detail
    assert "belongs to shard 'north'" in detail
    assert "assigns it to shard 'south'" in detail


@pytest.mark.parametrize("kind", ["keys", "finished tasks"])
async def test_namespace_with_data_stays_with_its_owner(kind: str) -> None:
    cluster = Cluster()
    await cluster.settle()
    if kind == "keys":
        cluster["office"].log.done(ChangeValue(PutValue("bakery", "k", b"1")))
    else:
        cluster["office"].finished.add("bakery")
    await cluster.deploy({"bakery": "north"})
    assert (cluster.owners("bakery"), cluster.routes("bakery")) == (["office"], ["office", None, "office"])
    assert all(f"holds data ({kind})" in shard.ownership.problems()[0] for shard in cluster.values())


async def test_stale_peer_follows_the_log_and_does_not_undo_the_move() -> None:
    cluster = Cluster()
    await cluster.settle()
    stale = cluster["office"].ownership, cluster["north"].ownership
    await cluster.deploy({"bakery": "north"}, "office", "north")
    assert cluster.routes("bakery") == ["north", "north", "office"]
    cluster["south"].ownership.suspect("office")
    cluster["office"].ownership, cluster["north"].ownership = stale  # Two peers that have not been restarted.
    await cluster.settle()
    assert (cluster.owners("bakery"), cluster.routes("bakery")) == (["north"], ["north"] * 3)


@pytest.mark.exhaustive(fast=4)
@pytest.mark.parametrize("seed", range(40))
async def test_no_two_shards_own_a_namespace_whatever_the_files_say(seed: int) -> None:
    cluster = Cluster(seed=seed)
    random, last_version = cluster.random, 0
    running: list[asyncio.Task[None]] = []
    wanted = "office"
    for _ in range(300):
        shard = cluster[random.choice(NAMES)]
        action = random.randrange(20)
        if action == 0:
            wanted = random.choice(NAMES)
        elif action == 1:
            cluster.down = set(random.sample(NAMES, random.randrange(2)))
        elif action < 6:
            shard.restart({"bakery": wanted if action > 2 else random.choice(NAMES)})
        elif action < 8 and isinstance(written := shard.log.do(ChangeValue(PutValue("bakery", "k", b"1"))), Done):
            assert int(written.value[0]) > last_version
            last_version = int(written.value[0])
        elif action < 12:
            shard.log.do(ChangeValue(DeleteValue("bakery", "k")))
        else:
            running.append(asyncio.create_task(shard.resolve()))
        await asyncio.sleep(0)
        holders = [name for name in NAMES if cluster[name].log.machine.shards.find_data("bakery")]
        assert len(cluster.owners("bakery")) <= 1
        assert holders in ([], cluster.owners("bakery"))
    await asyncio.gather(*running)

    cluster.down = set()
    for shard in cluster.values():
        shard.log.do(ChangeValue(DeleteValue("bakery", "k")))
    for _ in range(2):  # A transfer that was in progress makes the files of the first restart outdated.
        await cluster.deploy({"bakery": wanted})
    assert (cluster.owners("bakery"), cluster.routes("bakery")) == ([wanted], [wanted] * 3)


async def restore_office_before_transfer(namespaces: Mapping[str, str], *, bootstrap: bool = False) -> Cluster:
    """Move `bakery` to north, and then return the office to its state before the move while north is unreachable."""
    cluster, earlier = Cluster(), Cluster()
    await earlier.settle()
    await cluster.settle()
    await cluster.deploy({"bakery": "north"}, "office", "north")  # South does not learn of the move.
    cluster.down = {"north"}
    cluster["office"].restore(earlier["office"].log, namespaces, bootstrap=bootstrap)
    return cluster


@pytest.mark.parametrize("namespaces", [{}, {"bakery": "north"}, {"bakery": "south"}])
async def test_restored_shard_does_not_serve_or_transfer_a_namespace_that_it_gave_away(
    namespaces: Mapping[str, str],
) -> None:
    cluster = await restore_office_before_transfer(namespaces)
    office = cluster["office"]
    assert office.ownership.find("bakery") is None
    await cluster.deploy(namespaces, "south")
    assert (office.ownership.find("bakery"), office.ownership.check_ready().ok) == (None, False)
    assert "the recovered shard 'office'" in office.ownership.problems()[0]
    assert not cluster["south"].owns("bakery")
    cluster.down = set()
    await cluster.settle()
    assert cluster.owners("bakery") == ["north"]
    assert office.ownership.find("bakery") == ("north" if namespaces else None)  # The old file conflicts with the log.
    assert (office.ownership.find("other"), office.ownership.check_ready().ok) == ("office", True)


async def test_restored_shard_needs_the_other_shards_only_once() -> None:
    cluster = await restore_office_before_transfer({"bakery": "north"})
    cluster.down = set()
    await cluster.settle()
    cluster.down = {"north", "south"}
    cluster["office"].restart({"bakery": "north"})
    assert cluster["office"].ownership.find("other") == "office"


async def test_restored_shard_with_bootstrap_skips_unreachable_shards() -> None:
    cluster = await restore_office_before_transfer({"bakery": "north"}, bootstrap=True)
    await cluster.settle()
    assert cluster["office"].ownership.find("other") == "office"
    assert cluster["office"].ownership.find("bakery") != "office"


async def test_wiped_shard_with_an_old_file_does_not_take_back_a_namespace_that_it_gave_away() -> None:
    cluster = Cluster()
    await cluster.deploy({"bakery": "north"})
    await cluster.deploy({"bakery": "south"}, "north", "south")  # The office does not learn of this move.
    north = cluster["north"] = Shard(cluster, "north", "office")
    north.restart({"bakery": "north"})
    await cluster.settle()
    assert cluster.owners("bakery") == ["south"]
    assert north.log.machine.shards.local is not None
    assert north.log.machine.shards.local.revision == 1  # It did not own the namespace in between.


FILE = {"bakery": "north"}
NAMESPACE_OF = {"north": "bakery", "office": "default"}


async def replace_group(cluster: Cluster, name: str, *, bootstrap: bool = False) -> tuple[Shard, Shard]:
    """List a new Raft group for a shard. The old one keeps running, but no other shard can reach it."""
    await cluster.deploy(FILE)
    old, new = cluster[name], Shard(cluster, name, "office")
    cluster[name] = new
    new.restart(FILE, bootstrap=bootstrap)
    await cluster.settle()
    return old, new


def next_version(shard: Shard, namespace: str) -> int:
    return int(shard.log.done(ChangeValue(PutValue(namespace, "k", b"1")))[0])


@pytest.mark.parametrize("bootstrap", [False, True])
@pytest.mark.parametrize("name", NAMESPACE_OF)
async def test_unrelated_group_serves_a_shard_only_after_a_recovery(name: str, bootstrap: bool) -> None:
    cluster, namespace = Cluster(), NAMESPACE_OF[name]
    old, new = await replace_group(cluster, name, bootstrap=bootstrap)
    await old.ownership.check_group()
    assert (old.owns(namespace), new.owns(namespace), new.ownership.find(namespace)) == (True, False, None)
    assert not new.ownership.check_ready().ok
    assert all("quorate recover" in shard.ownership.problems()[0] for shard in cluster.values())

    new.restore(new.log, FILE)
    await cluster.settle()
    for _ in NAMES:
        await old.ownership.check_group()
    assert (old.owns(namespace), old.ownership.find(namespace)) == (False, None)
    assert cluster.routes(namespace) == [name] * 3
    assert next_version(new, namespace) > FIRST_TOKEN
    assert not any(shard.ownership.problems() for shard in cluster.values())


async def test_namespace_is_not_transferred_to_an_unrelated_group() -> None:
    cluster = Cluster()
    await replace_group(cluster, "north")
    await cluster.deploy({**FILE, "dairy": "north"})
    assert cluster.owners("dairy") == ["office"]


async def test_bootstrapped_default_shard_stops_when_it_learns_of_the_original_group() -> None:
    cluster = Cluster()
    await cluster.deploy(FILE)
    new = cluster["office"] = Shard(cluster, "office", "office")
    cluster.down = {"north", "south"}
    new.restart({}, bootstrap=True)
    await cluster.settle()
    assert new.owns("default")
    cluster.down = set()
    await new.ownership.check_group()
    assert not new.owns("default")


async def test_recovery_replaces_a_group_that_was_recovered_with_a_clock_in_the_future() -> None:
    cluster = Cluster()
    await cluster.deploy(FILE)
    cluster["north"].raft.lineage = Lineage().descendant(cluster.tick() + 10**12, "p", "")
    old, new = await replace_group(cluster, "north")
    new.restore(new.log, FILE)
    await cluster.settle()
    assert next_version(new, "bakery") > next_version(old, "bakery") + 10**9
    await old.ownership.check_group()
    assert not old.owns("bakery")
