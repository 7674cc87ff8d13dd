"""Tests for resolving connection settings from arguments and the environment."""

from pathlib import Path

import pytest

from quorate.client.protocol.settings import DEFAULT_ENDPOINTS, resolve_settings


def test_omitted_settings_come_from_environment() -> None:
    environment = {"QUORATE_ENDPOINTS": "a:1, https://b:2/ ,a:1", "QUORATE_TOKEN": "secret"}
    settings = resolve_settings(environment=environment)
    assert settings.endpoints == ("http://a:1", "https://b:2")
    assert settings.token == "secret"
    assert resolve_settings(["c:3"], token="", environment=environment).endpoints == ("http://c:3",)
    assert resolve_settings(environment={}).endpoints == DEFAULT_ENDPOINTS


def test_shard_comes_from_argument_or_environment() -> None:
    assert resolve_settings(environment={}).shard == ""
    assert resolve_settings(environment={"QUORATE_SHARD": "north"}).shard == "north"
    assert resolve_settings(shard="", environment={"QUORATE_SHARD": "north"}).shard == ""
    with pytest.raises(ValueError, match="shard: got"):
        resolve_settings(shard="north\n", environment={})


def test_address_defaults_to_https_when_ca_is_set() -> None:
    assert resolve_settings("a:1,http://b:2", ca="ca.pem", environment={}).endpoints == ("https://a:1", "http://b:2")


@pytest.mark.parametrize(
    "wrong",
    [
        "",
        " , ",
        "ftp://a:1",
        "http://",
        "a:port",
        "http://user@a:1",
        "http://a:1?x=y",
        "a:99999",
        "a b:1",
    ],
)
def test_invalid_endpoint_is_rejected(wrong: str) -> None:
    with pytest.raises(ValueError, match="endpoints"):
        resolve_settings(wrong or [], environment={})


def test_token_is_absent_from_repr_and_errors() -> None:
    settings = resolve_settings("a:1", token="secret", environment={})
    assert "secret" not in repr(settings)
    with pytest.raises(ValueError, match="token") as raised:
        resolve_settings("a:1", token="secret\n", environment={})
    assert "secret" not in str(raised.value)


def test_invalid_tls_files_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="cert and key: only one was given"):
        resolve_settings("a:1", cert="only.pem", environment={})
    with pytest.raises(ValueError, match=r"missing\.pem"):
        resolve_settings("a:1", ca=str(tmp_path / "missing.pem"), environment={}).ssl_context()
    assert resolve_settings("http://a:1", environment={}).ssl_context() is None
