"""Every key in the cluster file reaches the component that uses it."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest
from msgspec import structs

from quorate.consensus.protocol.config import LimitsConfig, TimeoutsConfig
from quorate.node.config import Address, ClusterConfig, ConfigError, PeerConfig
from quorate.node.config.model import PlacementConfig
from quorate.node.handlers.registry import HandlerManifest, HandlerRegistry
from quorate.node.settings import (
    http_settings,
    load_plugins,
    peer_descriptor,
    peer_settings,
    worker_settings,
)
from quorate.node.system import plugins
from quorate.node.system.host import HostResources, WorkersConfig
from quorate.node.system.logs import DEFAULT_LOGGING
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.placement.score import Candidate, PlacementRequest, Weights
from quorate.scheduling.policy.priority import PriorityInputs

PEER = PeerConfig("a", Path("data"), Address("127.0.0.1", 7101), Address("127.0.0.1", 8101))
CONFIG = ClusterConfig(cluster="parts", peers=(PEER,))
NO_PLUGINS: plugins.Installed = {kind: {} for kind in plugins.KINDS}


def test_sections_reach_consensus_the_http_server_and_workers() -> None:
    limits, timeouts = LimitsConfig(args_bytes=2_048, kv_keys=7), TimeoutsConfig(heartbeat_ms=50, attempt_s=7.5)
    config = structs.replace(CONFIG, limits=limits, timeouts=timeouts, workers=WorkersConfig(min=90, max_async=3))
    peer = peer_settings(config, "a", NO_PLUGINS)
    http = http_settings(config, peer, {})
    workers = worker_settings(config, "a", HostResources(cpus=1.0, memory_bytes=2**30), DEFAULT_LOGGING)
    assert (peer.heartbeat_s, peer.limits.kv_keys, peer.task_defaults.timeout_ms) == (0.05, 7, 7_500)
    assert (http.limits.args_bytes, http.task_defaults) == (2_048, peer.task_defaults)
    assert (workers.max_threads, workers.max_async) == (90, 3)
    assert (workers.staging.limits, workers.staging.task_defaults) == (limits, peer.task_defaults)


def test_small_device_reaches_consensus_and_workers() -> None:
    config = structs.replace(CONFIG, small_device=True)
    workers = worker_settings(config, "a", HostResources(cpus=1.0, memory_bytes=2**30), DEFAULT_LOGGING)
    assert (peer_settings(config, "a", NO_PLUGINS).heartbeat_s, workers.stops_last_worker) == (1.0, True)


def by_name(_request: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> list[str]:
    return sorted(candidate.peer for candidate in candidates)


def test_configured_resources_override_detected_ones() -> None:
    peer = structs.replace(PEER, resources={"cpu": 1.5, "licences": 3.0}, labels={"zone": "1"}, cost=2.5)
    config = structs.replace(CONFIG, peers=(peer,))
    settings = peer_settings(config, "a", {**NO_PLUGINS, plugins.STRATEGIES: {"by-name": by_name}})
    info = peer_descriptor(config, settings, HostResources(cpus=8.0, memory_bytes=2**30), HandlerManifest(), 4)
    assert info.resources == {"cpu": 1_500, "memory": 2**30 * 1_000, "licences": 3_000}
    assert (info.labels, info.cost, info.strategies) == ({"zone": "1"}, 2_500, ("by-name",))


@pytest.mark.parametrize(
    ("peer", "modules", "expected"),
    [
        ("a", (), (False, "")),
        ("a", ("shop",), (True, "")),
        ("host.x", ("shop", "mail"), (True, "mail shop")),
        ("host.x", ("quorate.contrib.django",), (True, "site.settings")),
    ],
)
def test_only_workers_share_an_application(
    peer: str, modules: tuple[str, ...], expected: tuple[bool, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "site.settings")
    config = structs.replace(CONFIG, peers=(structs.replace(PEER, id=peer),), modules=modules)
    settings = peer_settings(config, peer, NO_PLUGINS)
    info = peer_descriptor(config, settings, HostResources(cpus=8.0, memory_bytes=2**30), HandlerManifest(), 4)
    assert (info.has_application, info.application) == expected


def test_peer_advertises_its_own_async_limit() -> None:
    config = structs.replace(CONFIG, peers=(structs.replace(PEER, workers=WorkersConfig(max_async=10)),))
    registry = HandlerRegistry([Handler("wait", asyncio.sleep)])
    settings = peer_settings(config, "a", NO_PLUGINS)
    info = peer_descriptor(config, settings, HostResources(cpus=8.0, memory_bytes=2**30), registry.manifest(), 4)
    assert (info.slots, info.async_slots) == (14, 10)


def test_placement_config_is_passed_to_task_assignment_planner() -> None:
    config = structs.replace(CONFIG, placement=PlacementConfig("by-name", Weights(1, 2, 3)))
    placement = peer_settings(config, "a", {**NO_PLUGINS, plugins.STRATEGIES: {"by-name": by_name}}).placement
    assert (placement.default, placement.weights, placement.plugins) == (
        "by-name",
        Weights(1, 2, 3),
        {"by-name": by_name},
    )


def test_unknown_placement_strategy_is_rejected() -> None:
    config = structs.replace(CONFIG, placement=PlacementConfig("by-name"))
    with pytest.raises(
        ConfigError,
        match=r"placement.strategy: got 'by-name', expected a placement strategy \(installed: capability, cost",
    ):
        load_plugins(config)


class LastFirst:
    def priority_offset_ms(self, facts: PriorityInputs) -> int:
        return facts.now_ms


def test_priority_policy_is_resolved_by_name() -> None:
    policy = LastFirst()
    installed = {**NO_PLUGINS, plugins.POLICIES: {"last-first": policy}}
    assert peer_settings(CONFIG, "a", installed).policy is None
    configured = structs.replace(CONFIG, priority_policy="last-first")
    assert peer_settings(configured, "a", installed).policy is policy
    with pytest.raises(ConfigError, match=r"policy: got 'last-first', expected a priority policy \(installed: none\)"):
        load_plugins(configured)
