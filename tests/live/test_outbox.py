"""A site that is cut off works on, with real processes on real links."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import quorate
from quorate.client.transport.loop_thread import LoopThread
from quorate.netsim.live.network.links import ProxyMesh, both_directions
from quorate.netsim.live.network.proxy import HoldTraffic
from tests.live.processes import LiveCluster
from tests.polling import eventually


class ProxiedCluster(LiveCluster):
    """Every peer finds the others behind links that can be cut."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.loop = LoopThread("links")
        self.links = ProxyMesh(self.raft_port)
        self.loop.run(self.links.open())
        for peer in self.ids:
            text = self.file.read_text()
            # What it says of itself must not lead the others round the links: nobody listens there.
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
    return site.outbox.get(number).state == "taken"


@pytest.mark.slow  # three peers start, one is cut off, dies, comes back and is on an island again
def test_a_site_that_is_cut_off_works_on_and_the_cluster_has_all_of_it_afterwards(linked: ProxiedCluster) -> None:
    """Also when its peer is killed itself meanwhile."""
    cut = linked.loop.run(linked.links.add_rule(both_directions("c", "ab"), HoldTraffic()))
    with quorate.Client([f"127.0.0.1:{linked.http_port['c']}"], timeout=60) as site:
        eventually(lambda: site.outbox.list() == [] and site.island == ("c",), 30, "it says that it is cut off")
        waits = site.outbox.put({"handler": "builtin.echo", "args": {"order": 1}})
        runs = site.outbox.put({"handler": "builtin.echo", "args": {"order": 2}, "island": "run"})
        assert (waits.state, waits.peer, waits.became) == ("waiting", "c", ())
        eventually(lambda: bool(site.outbox.get(runs.number).done), 30, "it has run there")
        linked.kill("c")
        linked.start("c")
        eventually(lambda: linked.request("c", "GET", "/livez")[0] == 200, 60, "it is back")
        (done,) = site.outbox.get(runs.number).done
        assert (done.peer, done.result) == ("c", {"order": 2})
        linked.loop.run(linked.links.remove_rules(cut))
        for letter, order in ((waits, 1), (runs, 2)):
            eventually(partial(is_delivered, site, letter.number), 60, "the cluster has it")
            (task,) = site.outbox.get(letter.number).became
            ended = linked.wait_for_task("c", task)
            assert (ended["result"], ended["attempt"]) == ({"order": order}, 1)
        assert site.island == ()
