"""Tests for the setup errors of the OpenTelemetry integration. `tests/live/test_tracing.py` tests its spans."""

import subprocess
import sys

import pytest

from quorate.contrib.otel.provider import ProviderSelector


def test_quorate_works_without_the_extra_and_the_integration_says_how_to_install_it() -> None:
    program = (
        "import sys; sys.modules['opentelemetry'] = None\n"
        "import quorate.node.workers.process.child, quorate; quorate.Client().close(); print('imported')\n"
        "import quorate.contrib.otel"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout == "imported\n"
    assert "pip install 'quorate[otel]'" in done.stderr


@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("OTEL_TRACES_EXPORTER", "zipkn", "no exporter is installed for 'zipkn'"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "udp", "got 'udp', expected http/protobuf or grpc"),
        ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc", "install opentelemetry-exporter-otlp-proto-grpc"),
    ],
)
def test_unusable_exporter_setting_names_the_variable(
    monkeypatch: pytest.MonkeyPatch, variable: str, value: str, message: str
) -> None:
    monkeypatch.setenv(variable, value)
    with pytest.raises(ValueError, match=f"^{variable}: .*{message}"):
        ProviderSelector().prepare()
