"""Test with real processes that a peer without quorum stores submissions in its outbox and delivers them later."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import quorate
from quorate.netsim.live.network.links import ProxyMesh
from quorate.netsim.live.network.proxy import HOLD
from tests.live.loop_thread import LoopThread
from tests.live.processes import LiveCluster
from tests.polling import eventually


class ProxiedCluster(LiveCluster):
    """A cluster whose peers connect through proxies that can simulate partitions."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.loop = LoopThread("links")
        self.links = ProxyMesh(self.raft_port)
        self.loop.run(self.links.open())
        for peer in self.ids:
            text = self.file.read_text()
            # Advertise an unused address so that other peers cannot bypass the proxies.
            own = f'"127.0.0.1:{self.raft_port[peer]}"'
            text = text.replace(f"raft: {own}", f"bind: 127.0.0.1, raft: {own.replace('0.0.1', '0.0.2')}")
            for other in self.ids:
                if other != peer:
                    text = text.replace(f":{self.raft_port[other]}", f":{self.links.port(peer, other)}")
            self.file_of(peer).write_text(text)

    def file_of(self, peer: str) -> Path:
        return self.directory / f"{peer}.yaml"


@pytest.fixture
def linked(tmp_path: Path) -> Iterator[ProxiedCluster]:
    cluster = ProxiedCluster(tmp_path)
    cluster.start()
    try:
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.stop()
        cluster.loop.stop(cluster.links.close)


def is_delivered(site: quorate.Client, number: int) -> bool:
    return site.outbox.get(number).state == "delivered"


@pytest.mark.slow  # Partitions, kills and restarts a real peer.
def test_tasks_and_results_stored_without_quorum_are_delivered_even_after_peer_is_killed(
    linked: ProxiedCluster,
) -> None:
    linked.loop.run(linked.links.apply("c", "ab", HOLD))
    with quorate.Client([f"127.0.0.1:{linked.http_port['c']}"], timeout=60) as site:
        eventually(lambda: site.outbox.list() == [] and site.island == ("c",), 30, "c reports the partition")
        queued = site.outbox.put({"handler": "builtin.echo", "args": {"order": 1}})
        offline = site.outbox.put({"handler": "builtin.echo", "args": {"order": 2}, "partition": {"island": "run"}})
        assert (queued.state, queued.peer, queued.committed_ids) == ("waiting", "c", [])
        eventually(lambda: bool(site.outbox.get(offline.number).offline_results), 30, "the task ran on c")
        linked.kill("c")
        linked.start("c")
        eventually(lambda: linked.request("c", "GET", "/livez")[0] == 200, 60, "c has restarted")
        (done,) = site.outbox.get(offline.number).offline_results
        assert (done.peer, done.result) == ("c", {"order": 2})
        linked.loop.run(linked.links.apply("c", "ab"))
        for entry, order in ((queued, 1), (offline, 2)):
            eventually(partial(is_delivered, site, entry.number), 60, "the entry is delivered")
            (task,) = site.outbox.get(entry.number).committed_ids
            ended = linked.wait_for_task("c", task)
            assert (ended["result"], ended["attempt"]) == ({"order": order}, 1)
        assert site.island == ()
