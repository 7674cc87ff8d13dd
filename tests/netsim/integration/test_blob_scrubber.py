"""The background check finds, repairs and reports damaged blobs that nothing reads."""

from unittest.mock import patch

import pytest

from quorate.consensus.replica import blob_scrubber
from quorate.netsim.world.peer_config import SCRUB_PAUSE_S
from quorate.netsim.world.world import World
from tests.netsim.cluster import cluster, running
from tests.netsim.integration.test_blobs import DATA, holders, purge_only_task, restart, submit_large

PASS_S = SCRUB_PAUSE_S + 5.0


def is_lost(world: World, *blobs: str) -> bool:
    return all(sorted(peer.blobs.list_lost()) == sorted(blobs) for peer in world.live_peers())


@pytest.mark.exhaustive
@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("remains", [DATA[::-1], DATA[:100], None], ids=["corrupted", "truncated", "deleted"])
def test_unread_copy_is_reported_and_repaired(remains: bytes | None, is_restarted: bool) -> None:
    world = cluster()
    blob, _ = submit_large(world, "a")
    world.run(1.0)
    files = world.hosts["b"].blobs
    del files.flushed[blob]
    if remains is not None:
        files.flushed[blob] = remains
    if is_restarted:
        restart(world, "b")
    store, events = running(world, "b").blobs, list[str]()
    store.on_damaged = lambda _blob: events.append("damaged")
    store.on_repaired = lambda _blob: events.append("repaired")
    store.on_lost = lambda _blob: events.append("lost")
    assert world.run_until(lambda: "repaired" in events and not files.damaged, PASS_S)
    assert events == ["damaged", "repaired"]
    assert files.flushed == {blob: DATA}


@pytest.mark.slow
@pytest.mark.parametrize("peers", [1, 3])
@pytest.mark.parametrize("remedy", ["upload", "copy", "readable again", "purge"])
def test_loss_is_reported_across_a_restart_until_it_is_remedied(peers: int, remedy: str) -> None:
    world = cluster(peers=peers)
    blob, reply = submit_large(world, "a")
    world.run(1.0)
    for host in world.hosts.values():
        host.blobs.flushed[blob] = DATA[::-1]
    assert world.run_until(lambda: is_lost(world, blob), PASS_S)
    restart(world, "a")
    world.run(5.0)
    assert is_lost(world, blob)
    assert running(world, "a").machine.blobs.users_of([blob]) == [reply.task]

    if remedy == "upload":
        submit_large(world, "a")
    elif remedy == "copy":
        world.hosts["a"].blobs.flushed[blob] = DATA
    elif remedy == "readable again":
        world.hosts["a"].blobs.damaged[blob] = DATA
    else:
        purge_only_task(world, reply.task)
    world.run(PASS_S)
    assert is_lost(world)
    assert len(holders(world, blob)) == (0 if remedy == "purge" else peers)
    assert not any(host.blobs.damaged or host.live_peer.blobs.damaged for host in world.hosts.values())


def test_check_is_rate_limited_and_reaches_every_blob_despite_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blob_scrubber, "BATCH_BYTES", 2 * blob_scrubber.MIN_COST_BYTES)
    world = cluster(peers=1)
    blobs = [submit_large(world, "a", b"%d" % number)[0] for number in range(6)]
    files, verified = world.hosts["a"].blobs, list[str]()
    for _ in range(6):
        with patch.object(files, "verify", wraps=files.verify) as verify:
            restart(world, "a")
            assert world.run_until(lambda: verify.called, 5.0)
            world.run(0.9)
        verified += [call.args[0] for call in verify.call_args_list]
    assert verified == 2 * sorted(blobs)
