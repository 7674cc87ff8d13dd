"""`cluster.example.yaml` is valid and shows every key with its default."""

import re
from pathlib import Path

import msgspec
import pytest
from msgspec import structs

from quorate.consensus.protocol.config import LeaderConfig, LimitsConfig, TimeoutsConfig
from quorate.node.config import ClusterConfig, PeerConfig, load
from quorate.node.config.loader import INTERNAL_FIELDS
from quorate.node.config.model import (
    DrillsConfig,
    FailuresConfig,
    HandlerBreakerConfig,
    PeerBreakerConfig,
    PlacementConfig,
    PrincipalConfig,
    RecoveryConfig,
    TlsConfig,
    TokensConfig,
    VotersConfig,
)
from quorate.node.system.host import WorkersConfig
from quorate.scheduling.model.task import Retry
from quorate.scheduling.placement.score import Weights

EXAMPLE = Path(__file__).resolve().parents[3] / "cluster.example.yaml"


def example_keys() -> set[str]:
    """Return all configuration keys in the example file, including commented-out ones.

    `shop` is excluded because it is the name of a sample user, not a setting.
    """
    keys = re.findall(r"^[ #-]*([a-z_]+):(?!//)", EXAMPLE.read_text("utf-8"), re.MULTILINE)
    return set(keys) - {"shop"}


def test_example_loads_without_warnings() -> None:
    for peer_id in ("a", "b", "c"):
        config = load(EXAMPLE, peer_id)
        assert [peer.id for peer in config.peers] == ["a", "b", "c"]
        assert config.warnings == ()


FAILURE_SECTIONS = (FailuresConfig, Retry, HandlerBreakerConfig, PeerBreakerConfig, RecoveryConfig)


@pytest.mark.parametrize(
    "kind",
    [
        ClusterConfig,
        PeerConfig,
        WorkersConfig,
        PlacementConfig,
        Weights,
        LimitsConfig,
        TimeoutsConfig,
        TlsConfig,
        TokensConfig,
        DrillsConfig,
        LeaderConfig,
        VotersConfig,
        PrincipalConfig,
        *FAILURE_SECTIONS,
    ],
)
def test_example_shows_every_key(kind: type[msgspec.Struct]) -> None:
    expected = {field.name for field in structs.fields(kind)} - INTERNAL_FIELDS
    assert expected <= example_keys()


def test_example_has_no_unknown_keys() -> None:
    files = (TlsConfig, TokensConfig, PrincipalConfig)
    placement = (PlacementConfig, Weights)
    sections = (LimitsConfig, TimeoutsConfig, DrillsConfig, LeaderConfig, VotersConfig)
    kinds = (ClusterConfig, PeerConfig, WorkersConfig, *placement, *sections, *FAILURE_SECTIONS, *files)
    known = {field.name for kind in kinds for field in structs.fields(kind)}
    assert example_keys() <= known


@pytest.mark.parametrize(("section", "kind"), [("limits", LimitsConfig), ("timeouts", TimeoutsConfig)])
def test_commented_out_values_in_example_file_match_the_defaults(section: str, kind: type[msgspec.Struct]) -> None:
    text = EXAMPLE.read_text("utf-8")
    body = re.search(rf"^{section}:\n((?:  .*\n)+)", text, re.MULTILINE)
    assert body is not None
    values = dict(re.findall(r"^  #([a-z_]+): ([0-9.]+)", body[1], re.MULTILINE))
    defaults = {field.name: field.default for field in structs.fields(kind)}
    assert {name: float(value) for name, value in values.items()} == defaults


def test_example_loads_with_every_key_uncommented(tmp_path: Path) -> None:
    lines = []
    for line in EXAMPLE.read_text("utf-8").splitlines():
        if line in ("modules: []", "http_allow: []"):
            continue
        lines.append(re.sub(r"^( *)#(?=[a-z_]+:|  )(?!   )", r"\1", line))
    path = tmp_path / "cluster.yaml"
    path.write_text("\n".join(line for line in lines if not line.startswith("  quorate")) + "\n")
    config = load(path)
    assert config.modules == ("quorate.contrib.otel", "shop.handlers")
    assert config.http_allow == ("https://api.example.com/v1/",)
    assert config.tls is not None
    assert config.tokens is not None
    assert config.principals == {"shop": PrincipalConfig(("shop",), ("submit", "read"))}
    assert config.limits == LimitsConfig()
    assert config.timeouts == TimeoutsConfig()
