"""A sharded cluster of real `quorate peer` processes for tests."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import httpx

from tests.live.processes import LiveCluster

TWO_SHARDS = {"office": "a", "north": "b"}


class ShardedCluster(LiveCluster):
    """A local cluster with several shards.

    Args:
        directory: The directory for the cluster file, data and logs.
        shards: The one-letter IDs of each shard's peers. The first shard is the default shard, and each of the others
            has one namespace with its own name.
        more: Extra YAML text for the cluster file.
    """

    def __init__(self, directory: Path, shards: Mapping[str, str] = TWO_SHARDS, more: str = "") -> None:
        self.shards = dict(shards)
        self.more = more
        self.files: dict[str, Path] = {}
        """The cluster files of the peers that do not use the common one."""
        super().__init__(directory, "".join(shards.values()), more)

    def write_file(self, more: str, name: str = "live") -> None:
        self.more = more
        self.file.write_text(self.describe())

    def describe(
        self,
        namespaces: Mapping[str, Sequence[str]] | None = None,
        *,
        only: Sequence[str] = (),
        default: str | None = None,
    ) -> str:
        """Return the text of a cluster file.

        Args:
            namespaces: The namespaces of each shard, instead of the usual ones.
            only: The shards to list, instead of all.
            default: The default shard, instead of the first. With "", the file has no shards.
        """
        shards = {shard: peers for shard, peers in self.shards.items() if shard in only or not only}
        first = next(iter(shards))
        assigned = {shard: [shard] for shard in shards if shard != first} if namespaces is None else namespaces
        lines = ["cluster: live"]
        if default != "":
            sections = {shard: {"namespaces": list(assigned.get(shard, ()))} for shard in shards}
            lines += [f"default_shard: {default or first}", f"shards: {json.dumps(sections)}"]
        lines.append("peers:")
        for shard, peers in shards.items():
            for peer in peers:
                raft, http = f"127.0.0.1:{self.raft_port[peer]}", f"127.0.0.1:{self.http_port[peer]}"
                entry = {"id": peer, "raft": raft, "http": http, "data": f"data/{peer}"}
                lines.append(f"  - {json.dumps(entry if default == '' else {**entry, 'shard': shard})}")
        return "\n".join(lines) + "\n" + self.more

    def use_file(self, peer: str, text: str) -> None:
        """Give a peer a cluster file of its own from its next start."""
        self.files[peer] = self.directory / f"cluster-{peer}.yaml"
        self.files[peer].write_text(text)

    def file_of(self, peer: str) -> Path:
        return self.files.get(peer, self.file)

    def restart(self, peer: str, text: str) -> None:
        """Restart a peer with another cluster file, and wait until it has a leader."""
        self.kill(peer)
        self.use_file(peer, text)
        self.start(peer)
        self.wait_until_ready(peer)

    def send(self, peer: str, method: str, path: str, body: object = None, **options: Any) -> httpx.Response:
        """Send a request with an optional JSON body, and return the whole response."""
        return httpx.request(method, self.url(peer) + path, json=body, **{"timeout": 30.0, "verify": False, **options})

    def problems(self, peer: str) -> list[str]:
        return list(self.send(peer, "GET", "/v1/shards").json()["problems"])
