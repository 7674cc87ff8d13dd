"""Every field of `limits` and `timeouts` has a reader."""

from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest
from msgspec import structs

from quorate.node.config import (
    Address,
    ClusterConfig,
    ConfigError,
    LimitsConfig,
    PeerConfig,
    PlacementConfig,
    TimeoutsConfig,
    WeightsConfig,
)
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.settings import (
    http_settings,
    peer_settings,
    resolve_placement,
    resolve_policy,
    session_info,
    staging_settings,
    transport_settings,
)
from quorate.node.system.host import HostResources
from quorate.scheduling.placement.candidate import Candidate, PlacementRequest
from quorate.scheduling.placement.score import Weights
from quorate.scheduling.policy.priority import PriorityInputs

PEER = PeerConfig("a", Address("127.0.0.1", 7101), Address("127.0.0.1", 8101), Path("data"))
CONFIG = ClusterConfig(cluster="parts", peers=(PEER,))

READ_WHILE_RUNNING = {"result_bytes": "the worker pool", "stop_s": "stopping"}
"""Read where it is needed; what follows from it is tested there."""


def all_settings(config: ClusterConfig) -> tuple[object, ...]:
    peer = peer_settings(config, "a", resolve_placement(config, {}), None, {}, {})
    return (
        peer,
        http_settings(config, peer, {}, ()),
        transport_settings(config, "a"),
        staging_settings(config),
    )


def fields(section: type[msgspec.Struct]) -> list[str]:
    return [field.name for field in structs.fields(section) if field.name not in READ_WHILE_RUNNING]


@pytest.mark.parametrize("name", fields(LimitsConfig))
def test_every_limit_of_the_file_reaches_a_part(name: str) -> None:
    changed = structs.replace(CONFIG.limits, **{name: getattr(CONFIG.limits, name) + 1})
    assert all_settings(structs.replace(CONFIG, limits=changed)) != all_settings(CONFIG)


@pytest.mark.parametrize("name", fields(TimeoutsConfig))
def test_every_timeout_of_the_file_reaches_a_part(name: str) -> None:
    changed = structs.replace(CONFIG.timeouts, **{name: getattr(CONFIG.timeouts, name) + 1})
    assert all_settings(structs.replace(CONFIG, timeouts=changed)) != all_settings(CONFIG)


def test_a_staged_task_is_held_to_what_holds_for_a_request() -> None:
    limits, timeouts = LimitsConfig(args_bytes=2_048), TimeoutsConfig(attempt_s=7.5)
    rules = staging_settings(structs.replace(CONFIG, limits=limits, timeouts=timeouts))
    assert rules.args_max_bytes == 2_048
    assert rules.attempt_timeout_ms == 7_500


def by_name(_wanted: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> list[str]:
    return sorted(candidate.peer for candidate in candidates)


def test_a_peer_has_what_its_machine_has_unless_the_file_says_otherwise() -> None:
    peer = structs.replace(PEER, resources={"cpu": 1.5, "licences": 3.0}, labels={"zone": "1"}, cost=2.5)
    config = structs.replace(CONFIG, peers=(peer,))
    told = session_info(config, "a", HostResources(cpus=8.0, memory_bytes=2**30), HandlerRegistry(()), 4, ("by-name",))
    assert told.resources == {"cpu": 1_500, "memory": 2**30 * 1_000, "licences": 3_000}
    assert (told.labels, told.cost, told.strategies) == ({"zone": "1"}, 2_500, ("by-name",))


def test_strategy_and_weights_of_the_file_reach_the_planner() -> None:
    config = structs.replace(CONFIG, placement=PlacementConfig("by-name", WeightsConfig(1, 2, 3)))
    made = peer_settings(config, "a", resolve_placement(config, {"by-name": by_name}), None, {}, {}).placement
    assert (made.default, made.weights, made.plugins) == ("by-name", Weights(1, 2, 3), {"by-name": by_name})


def test_a_strategy_that_this_peer_does_not_have_keeps_it_from_starting() -> None:
    config = structs.replace(CONFIG, placement=PlacementConfig("by-name"))
    with pytest.raises(ConfigError, match=r"placement.strategy: got 'by-name', expected one of capability, cost"):
        resolve_placement(config, {})


class LastFirst:
    def head_start_ms(self, facts: PriorityInputs) -> int:
        return facts.now_ms


def test_the_policy_that_the_file_names_is_the_one_that_is_installed() -> None:
    installed = {"last-first": LastFirst()}
    assert resolve_policy(CONFIG, installed) is None
    named = structs.replace(CONFIG, policy="last-first")
    assert resolve_policy(named, installed) is installed["last-first"]
    with pytest.raises(ConfigError, match=r"policy: got 'last-first', expected one of none: no policy is installed"):
        resolve_policy(named, {})
