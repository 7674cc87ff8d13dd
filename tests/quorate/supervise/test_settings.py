"""Tests for standby settings."""

from pathlib import Path

import pytest

from quorate.supervise.lease import StopPolicy
from quorate.supervise.settings import StandbySettings, StandbySettingsError, parse_settings, read_settings


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("standby.toml", 'task_id = "invoices"\ngroup_id = "billing"\nliveness_check_interval = 10\n'),
        ("standby.yaml", "task_id: invoices\ngroup_id: billing\nliveness_check_interval: 10\n"),
    ],
)
def test_toml_and_yaml_are_equivalent(tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    assert read_settings(tmp_path / name) == StandbySettings("invoices", "billing", 1.0, 10)


def test_defaults_are_1s_heartbeat_and_30s_takeover() -> None:
    settings = parse_settings({"task_id": "invoices", "group_id": "billing"})
    assert (settings.heartbeat_frequency, settings.liveness_check_interval) == (1, 30)
    assert settings.stop_policy() == StopPolicy(grace_s=10, margin_s=1)


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"liveness_check_interval": 1.9}, "liveness_check_interval: got 1.9, expected 2 to"),
        ({"liveness_check_interval": "30"}, "liveness_check_interval: got '30'"),
        ({"liveness_check_interval": float("nan")}, "liveness_check_interval: got nan"),
        ({"heartbeat_frequency": 0}, "heartbeat_frequency: got 0"),
        ({"heartbeat_frequency": True}, "heartbeat_frequency: got true"),
        ({"heartbeat_frequency": 29}, "heartbeat_frequency: got a renewal interval of 29 s for a TTL of 29.5 s"),
        ({"group_id": 5}, "group_id: got 5, expected a name"),
        ({"group_id": None}, "group_id: got nothing"),
        ({"hartbeat_frequency": 2}, "hartbeat_frequency: unknown key `hartbeat_frequency`. Fix: did you mean"),
    ],
)
def test_invalid_setting_is_named_in_error(overrides: dict[str, object], message: str) -> None:
    with pytest.raises(StandbySettingsError) as raised:
        parse_settings({"task_id": "invoices", "group_id": "billing", **overrides})
    assert str(raised.value).startswith(message)


@pytest.mark.parametrize(
    ("name", "text"),
    [("a.toml", "task_id = "), ("a.yaml", "task_id: ["), ("a.yaml", "- task_id"), ("a.yaml", ""), ("a.json", "{}")],
)
def test_malformed_file_is_named_in_error(tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    with pytest.raises(StandbySettingsError, match=name):
        read_settings(tmp_path / name)


def test_default_heartbeat_and_grace_period_adapt_to_a_short_liveness_check_interval() -> None:
    settings = parse_settings({"task_id": "invoices", "group_id": "billing", "liveness_check_interval": 2})
    assert settings.heartbeat_frequency == 0.4
    assert settings.stop_policy().grace_s > 0.3


def test_overrides_take_precedence_over_file(tmp_path: Path) -> None:
    file = tmp_path / "standby.toml"
    file.write_text('task_id = "invoices"\nliveness_check_interval = 10\n')
    overrides = {"group_id": "billing", "liveness_check_interval": 20}
    assert read_settings(file, overrides) == StandbySettings("invoices", "billing", 1.0, 20)


def test_grace_period_too_long_for_ttl_is_rejected() -> None:
    with pytest.raises(ValueError, match=r"expected 0 to 1\.375 s"):
        StopPolicy.for_session(ttl_s=5, renew_interval_s=1, grace_s=4)
