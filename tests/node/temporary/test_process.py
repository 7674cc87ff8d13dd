"""The options, the ID and the first request of a worker."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.protocol.bounds import TemporaryPeerName
from quorate.netsim.live.network.ports import free_ports
from quorate.node import process
from quorate.node.admin.join import JoinError
from quorate.node.config import Address, ConfigError, load, worker
from quorate.node.system.logs import DEFAULT_LOGGING
from quorate.node.temporary.process import WorkerOptions, _join, choose_id, run
from quorate.node.temporary.scratch import open_scratch_directory
from quorate.platforms.systemd import ServiceNotifier

SHARDED = """
cluster: shop
default_shard: home
shards: {home: {}, east: {namespaces: [orders]}}
peers:
  - {id: a, raft: "127.0.0.1:7101", http: "127.0.0.1:8101", data: a, labels: {zone: voters}}
  - {id: b, raft: "127.0.0.1:7102", http: "127.0.0.1:8102", data: b, shard: east}
modules: [other]
small_device: true
tokens: {file: secret-tokens.yaml}
workers: {max: 3, max_async: 7}
"""


def test_worker_combines_the_shared_settings_with_its_own(tmp_path: Path) -> None:
    (tmp_path / "cluster.yaml").write_text(SHARDED)
    voters = load(tmp_path / "cluster.yaml")
    shared = worker.dump_shared_settings(voters)
    assert "secret-tokens" not in shared

    own = worker.configure(["shop"], {"workers.max": "5", "labels.zone": "east", "timeouts.shutdown_s": "60"}, shared)
    config = worker.identify(own, "pod.abcd2345", "east", tmp_path)

    assert (config.modules, config.workers.max, config.workers.max_async) == (("shop",), 5, 7)
    assert config.peer("pod.abcd2345").labels == {"zone": "east"}
    assert config.effective_timeouts == msgspec.structs.replace(voters.effective_timeouts, shutdown_s=60)
    assert (config.shard_map, config.group_name("pod.abcd2345")) == (voters.shard_map, "shop/east")


@pytest.mark.parametrize(
    "key", ["timeouts.session_ttl_s", "timeouts", "limits.live_tasks", "principals.x", "workers.nonsense", "tls.ca"]
)
def test_setting_that_a_worker_cannot_have_is_rejected_by_name(key: str) -> None:
    with pytest.raises(ConfigError, match=key):
        worker.configure(["shop"], {key: "1"})


def test_bearer_token_is_rejected_before_it_is_sent(tmp_path: Path) -> None:
    with pytest.raises(JoinError, match="form of a join token"):
        run(WorkerOptions(["shop"], ("127.0.0.1:1",), "quorate_abc", {}, None, tmp_path), DEFAULT_LOGGING)


def test_probes_beyond_loopback_need_insecure(tmp_path: Path) -> None:
    options = WorkerOptions(
        ["shop"], ("127.0.0.1:1",), f"quorate_join_abcdef.{'s' * 43}", {}, Address("0.0.0.0", 8101), tmp_path
    )
    with pytest.raises(ConfigError, match="insecure=true"):
        run(options, DEFAULT_LOGGING)


@pytest.mark.parametrize(
    ("host", "prefix"),
    [
        ("Web_1.example.com", "web-1"),
        ("a-very-long-name-of-a-deployment-7d9f8b6c5d-x2x4z", "f-a-deployment-7d9f8b6c5d-x2x4z"),
        ("日本", "worker"),
    ],
)
def test_id_is_valid_and_keeps_the_end_of_the_host_name(host: str, prefix: str) -> None:
    assert msgspec.convert(choose_id(host), TemporaryPeerName).partition(".")[0] == prefix
    assert choose_id(host) != choose_id(host)


def test_wrong_address_is_reported_when_the_first_deadline_has_passed(tmp_path: Path) -> None:
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"

    async def join() -> None:
        signals = process.Signals(asyncio.Future(), asyncio.Event(), ServiceNotifier())
        await _join(WorkerOptions(["shop"], (endpoint,), "token", {}, None, None), tmp_path, 0.0, signals)

    with pytest.raises(JoinError, match=f"no peer has answered.*{endpoint}") as caught:
        asyncio.run(join())
    assert caught.value.is_unreachable


def test_scratch_directory_of_a_running_worker_is_kept(tmp_path: Path) -> None:
    with open_scratch_directory(tmp_path) as first, open_scratch_directory(tmp_path) as second:
        assert {first, second} == set(tmp_path.iterdir())
    assert not list(tmp_path.iterdir())
