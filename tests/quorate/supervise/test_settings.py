"""The settings of a standby candidate, under the names that were promised."""

from pathlib import Path

import pytest

from quorate.supervise import StandbySettings, StandbySettingsError, StopPolicy, read_settings
from quorate.supervise.settings import parse_settings


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("standby.toml", 'task_id = "invoices"\ngroup_id = "billing"\nliveness_check_interval = 10\n'),
        ("standby.yaml", "task_id: invoices\ngroup_id: billing\nliveness_check_interval: 10\n"),
    ],
)
def test_toml_and_yaml_say_the_same(tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    assert read_settings(tmp_path / name) == StandbySettings("invoices", "billing", 1.0, 10)


def test_who_says_nothing_has_a_heartbeat_of_1_s_and_a_takeover_after_30_s() -> None:
    settings = parse_settings({"task_id": "invoices", "group_id": "billing"})
    assert (settings.heartbeat_frequency, settings.liveness_check_interval) == (1, 30)
    assert settings.stop_policy() == StopPolicy(grace_s=10, margin_s=1)


@pytest.mark.parametrize(
    ("more", "said"),
    [
        ({"liveness_check_interval": 1.9}, "liveness_check_interval: got 1.9, expected 2 to"),
        ({"liveness_check_interval": "30"}, "liveness_check_interval: got '30'"),
        ({"liveness_check_interval": float("nan")}, "liveness_check_interval: got nan"),
        ({"heartbeat_frequency": 0}, "heartbeat_frequency: got 0"),
        ({"heartbeat_frequency": True}, "heartbeat_frequency: got True"),
        ({"heartbeat_frequency": 29}, "heartbeat_frequency: got a renewal every 29 s for a session of 29.5 s"),
        ({"group_id": 5}, "group_id: got 5, expected a name"),
        ({"group_id": None}, "group_id: got nothing"),
        ({"hartbeat_frequency": 2}, "hartbeat_frequency: there is no such setting; there are task_id, group_id"),
    ],
)
def test_a_wrong_setting_is_refused_by_name(more: dict[str, object], said: str) -> None:
    with pytest.raises(StandbySettingsError) as refused:
        parse_settings({"task_id": "invoices", "group_id": "billing", **more})
    assert str(refused.value).startswith(said)


@pytest.mark.parametrize(
    ("name", "text"),
    [("a.toml", "task_id = "), ("a.yaml", "task_id: ["), ("a.yaml", "- task_id"), ("a.yaml", ""), ("a.json", "{}")],
)
def test_a_file_that_cannot_be_read_is_refused_by_name(tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    with pytest.raises(StandbySettingsError, match=name):
        read_settings(tmp_path / name)


def test_at_the_smallest_interval_heartbeats_come_more_often_and_there_is_still_time_to_stop() -> None:
    settings = parse_settings({"task_id": "invoices", "group_id": "billing", "liveness_check_interval": 2})
    assert settings.heartbeat_frequency == 0.4
    assert settings.stop_policy().grace_s > 0.3


def test_what_is_said_elsewhere_wins_over_the_file(tmp_path: Path) -> None:
    file = tmp_path / "standby.toml"
    file.write_text('task_id = "invoices"\nliveness_check_interval = 10\n')
    said = {"group_id": "billing", "liveness_check_interval": 20}
    assert read_settings(file, said) == StandbySettings("invoices", "billing", 1.0, 20)


def test_a_grace_that_would_outlast_the_session_is_refused() -> None:
    with pytest.raises(ValueError, match=r"expected 0 to 1\.375 s"):
        StopPolicy.for_session(ttl_s=5, renew_interval_s=1, grace_s=4)
