"""Creation, verification and reloading of bearer tokens."""

import resource
from pathlib import Path

import pytest

from quorate.node.config import ConfigError
from quorate.node.security.tokens import ReloadableTokens, TokensError, create, hash_token
from tests.node.security.certificates import ManualClock


def test_token_is_accepted_and_stored_only_as_hash(tmp_path: Path) -> None:
    file = tmp_path / "secrets" / "tokens.yaml"
    token = create(file, "ci")
    second = create(file, "dashboard")
    assert token not in file.read_text()
    assert file.stat().st_mode & 0o777 == 0o600
    assert [path.name for path in file.parent.iterdir()] == ["tokens.yaml"]
    tokens = ReloadableTokens(file)
    assert tokens.get(hash_token(token)) == "ci"
    assert tokens.get(hash_token(second)) == "dashboard"
    assert dict(tokens) == {hash_token(token): "ci", hash_token(second): "dashboard"}


@pytest.mark.parametrize("offered", ["", "quorate_", "x" * 10_000, "\udcff", "täuschung", "ci"])
def test_invalid_token_is_rejected(tmp_path: Path, offered: str) -> None:
    file = tmp_path / "tokens.yaml"
    token = create(file, "ci")
    tokens = ReloadableTokens(file)
    assert tokens.get(hash_token(offered)) is None
    assert tokens.get(hash_token(token[:-1])) is None
    assert tokens.get(hash_token(hash_token(token))) is None, "the hash must not work as a token"


def test_duplicate_token_name_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    create(file, "ci")
    before = file.read_bytes()
    with pytest.raises(TokensError, match="has a token named 'ci'"):
        create(file, "ci")
    assert file.read_bytes() == before


@pytest.mark.parametrize("name", ["", "CI", "a b", "a\n", "-a", "a" * 32])
def test_invalid_token_name_is_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(TokensError, match="expected 1 to 31"):
        create(tmp_path / "tokens.yaml", name)
    assert list(tmp_path.iterdir()) == []


def test_concurrent_token_creation_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    create(file, "ci")
    before = file.read_bytes()
    (tmp_path / "tokens.yaml.new").touch()
    with pytest.raises(TokensError, match="another process is adding a token"):
        create(file, "other")
    assert file.read_bytes() == before
    assert (tmp_path / "tokens.yaml.new").exists()


@pytest.mark.parametrize(
    ("content", "line", "got"),
    [
        ("ci: quorate_secret-by-mistake\n", 1, "not a SHA-256 hash"),
        ("# x\nci: 1234\n", 2, "not a SHA-256 hash"),
        (f"CI: {'a' * 64}\n", 1, "invalid token name 'CI'"),
        (f"ci: {'a' * 64}\nci: {'b' * 64}\n", 2, "duplicate key"),
        (f"ci: {'a' * 64}\nme: {'a' * 64}\n", 2, "the same token hash"),
        ("- ci\n", 1, "no mapping"),
    ],
)
def test_token_file_error_reports_line_without_leaking_secret(
    tmp_path: Path, content: str, line: int, got: str
) -> None:
    file = tmp_path / "tokens.yaml"
    file.write_text(content)
    with pytest.raises(ConfigError) as raised:
        ReloadableTokens(file)
    (problem,) = raised.value.problems
    assert (problem.file, problem.line) == (str(file), line)
    assert got in problem.message
    assert problem.fix
    assert "secret-by-mistake" not in str(raised.value)


def test_revoked_token_is_rejected_within_a_second(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    token = create(file, "ci")
    clock = ManualClock()
    tokens = ReloadableTokens(file, clock)
    file.write_text(f"other: {'a' * 64}\n")
    assert tokens.get(hash_token(token)) == "ci", "reloaded at most once per second"
    clock.now += 1
    assert tokens.get(hash_token(token)) is None
    assert list(tokens.values()) == ["other"]


def test_previous_tokens_stay_valid_if_token_file_becomes_invalid(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    token = create(file, "ci")
    clock = ManualClock()
    tokens = ReloadableTokens(file, clock)
    for damage in ("ci: nonsense\n", ":::\n"):
        file.unlink()
        file.write_text(damage)
        clock.now += 1
        assert tokens.get(hash_token(token)) == "ci"


@pytest.mark.parametrize("content", ["", "\n", "# ci was here\n", "---\n", "{}\n", None])
def test_empty_or_deleted_token_file_leaves_no_valid_tokens(tmp_path: Path, content: str | None) -> None:
    file = tmp_path / "tokens.yaml"
    create(file, "ci")
    clock = ManualClock()
    tokens = ReloadableTokens(file, clock)
    file.unlink()
    if content is not None:
        file.write_text(content)
    clock.now += 1
    assert dict(tokens) == dict(ReloadableTokens(file, clock)) == {}
    token = create(file, "ci")
    clock.now += 1
    assert dict(tokens) == {hash_token(token): "ci"}


def test_change_that_could_not_be_read_is_loaded_later(tmp_path: Path) -> None:
    file = tmp_path / "tokens.yaml"
    token = create(file, "ci")
    clock = ManualClock()
    tokens = ReloadableTokens(file, clock)
    file.write_text("")
    clock.now += 1
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        assert tokens.get(hash_token(token)) == "ci"
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    clock.now += 1
    assert tokens.get(hash_token(token)) is None
