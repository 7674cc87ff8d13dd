"""Tests for `quorate certs`, `quorate tokens` and `quorate doctor`."""

import json
from pathlib import Path

import pytest
from cryptography import x509

from quorate.cli import main
from tests.live.processes import LiveCluster
from tests.quorate.cli.test_up import write_cluster


def test_certs_lifetime_options_are_limited_by_the_ca(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = str(LiveCluster(tmp_path, "a").file)

    def days(name: str) -> int:
        found = x509.load_pem_x509_certificate((tmp_path / "certs" / f"{name}.pem").read_bytes())
        return (found.not_valid_after_utc - found.not_valid_before_utc).days

    assert main(["certs", "create", file, "--days", "101", "--ca-days", "100"]) == 1
    assert "would outlive its CA" in capsys.readouterr().err
    assert main(["certs", "create", file, "--ca-days", "100"]) == 0
    assert "when their CA expires" in capsys.readouterr().err
    assert (days("a"), days("admin"), days("ca")) == (100, 100, 100)
    assert main(["certs", "rotate", file, "--days", "101"]) == 1
    assert main(["certs", "rotate", file, "--days", "30"]) == 0
    assert main(["certs", "rotate", file]) == 0
    assert (days("a"), days("admin"), days("ca")) == (30, 30, 100)


def test_certs_create_never_overwrites_but_rotate_does(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = write_cluster(tmp_path)
    assert main(["certs", "create", str(file)]) == 0
    out, error = capsys.readouterr()
    assert {Path(line).name for line in out.splitlines()} >= {"ca.pem", "a.pem", "a.key", "admin.pem"}
    assert "tls:" in error
    before = (tmp_path / "certs" / "a.pem").read_bytes()
    assert main(["certs", "create", str(file)]) == 1
    assert "already contains" in capsys.readouterr().err
    assert (tmp_path / "certs" / "a.pem").read_bytes() == before
    assert main(["certs", "rotate", str(file)]) == 0
    assert (tmp_path / "certs" / "a.pem").read_bytes() != before


def test_printed_tls_section_is_valid_configuration(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    from quorate.node.config import load

    file = write_cluster(tmp_path)
    main(["certs", "create", str(file)])
    section = capsys.readouterr().err.partition("\n\n")[2]
    assert str(tmp_path) not in section  # Relative paths let all hosts share the file.
    file.write_text(file.read_text() + section)
    config = load(file, "a")
    assert config.tls is not None
    assert config.tls.for_peer("a").cert == tmp_path / "certs" / "a.pem"


def test_token_is_printed_but_not_stored(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = write_cluster(tmp_path)
    assert main(["tokens", "create", str(file), "ci"]) == 1
    assert "does not configure a token file" in capsys.readouterr().err
    file.write_text(file.read_text() + "tokens:\n  file: tokens.yaml\n")
    assert main(["tokens", "create", str(file), "ci"]) == 0
    token = capsys.readouterr().out.strip()
    assert token
    assert token not in (tmp_path / "tokens.yaml").read_text()
    assert main(["tokens", "create", str(file), "ci"]) == 1


def test_doctor_reports_missing_module(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = write_cluster(tmp_path)
    file.write_text(file.read_text() + "modules: [no.such.module]\n")
    assert main(["doctor", str(file)]) == 1
    out, error = capsys.readouterr()
    assert "no.such.module" in out
    assert "1 failed" in error


def test_doctor_does_not_report_success_while_checks_are_skipped(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = LiveCluster(tmp_path).file
    assert main(["doctor", str(file), "--peer", "a"]) == 6
    assert "0 failed, 8 skipped" in capsys.readouterr().out
    assert main(["doctor", str(file), "--peer", "a", "-o", "json"]) == 6
    assert sum(finding["level"] == "skipped" for finding in json.loads(capsys.readouterr().out)) == 8
    assert main(["doctor", str(LiveCluster(tmp_path, "a").file), "--peer", "a"]) == 0
