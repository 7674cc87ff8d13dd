"""A real peer reports a full history through each of the operator's interfaces."""

from pathlib import Path
from urllib.request import urlopen

import pytest

from quorate.cli.app import main
from tests.live.processes import LiveCluster
from tests.live.test_blob_durability import connect
from tests.polling import eventually

pytestmark = pytest.mark.slow


def test_early_expiry_appears_in_status_doctor_overview_and_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with (
        LiveCluster(tmp_path, "a", more="limits: {history_rows: 10}\n").running() as peer,
        connect(peer, "a") as client,
    ):
        for _ in range(13):
            client.run("builtin.noop")
        loss = "Namespace default has lost 3 of its finished tasks and idempotency keys, "
        loss += "because `limits.history_rows` was reached."
        assert main(["--cluster", str(peer.file), "-o", "table", "status"]) == 0
        assert loss in " ".join(capsys.readouterr().out.split())
        assert main(["doctor", str(peer.file), "-o", "table"]) == 0
        assert "peer a, retention: finished tasks have expired early" in capsys.readouterr().out
        with urlopen(f"{peer.url('a')}/ui") as response:
            assert "Finished tasks have expired early" in response.read().decode()
        eventually(lambda: "expired_early" in peer.log("a"), 30, "the peer has logged the loss")
