"""Builds the patch release that CONTRIBUTING.md shows, which corrects a rule, and upgrades a real peer to it."""

import subprocess
from pathlib import Path

import pytest

import quorate
from quorate.connections.unix import locate_peer
from tests.live.processes import ROOT
from tests.upgrades import changes
from tests.upgrades.cluster import TIMEOUT_S, LoneBank
from tests.upgrades.wheels import Release, build_checkout, clean_environment, read_version

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.xdist_group("patch_release")]

VERSION = read_version(ROOT)
SERIES, _, PATCH_NUMBER = VERSION.rpartition(".")
PATCH_VERSION = f"{SERIES}.{int(PATCH_NUMBER) + 1}"

REPLAY_GOLDEN_LOGS = """
import sys
sys.path.append(sys.argv[1])  # The checkout comes last, so it provides only the package `tests`.
from tests.formats import files, unit_logs
logs = [files.read_log(path) for path in files.GOLDEN_DIR.rglob(f"*{files.LOG}")]
logs += [log for path in files.GOLDEN_DIR.rglob(f"*{unit_logs.SUFFIX}") for log in unit_logs.read(path)]
print(next(filter(None, (log.find_divergence() for log in logs)), "all logs replay"))
"""


class ManualBank(LoneBank):
    """A lone peer that leaves the feature level to its operator, as a cluster does."""

    def command_of(self, release: Release) -> list[str]:
        return [*super().command_of(release), "--set", "feature_level=manual"]


@pytest.fixture(scope="module")
def corrected(tmp_path_factory: pytest.TempPathFactory) -> Release:
    return build_checkout(tmp_path_factory.mktemp("corrected"), PATCH_VERSION, changes.correct_rule())


@pytest.fixture(scope="module")
def unconditional(tmp_path_factory: pytest.TempPathFactory) -> Release:
    directory = tmp_path_factory.mktemp("unconditional")
    return build_checkout(directory, PATCH_VERSION, changes.correct_rule_at_every_level())


def replay_golden_logs(release: Release, directory: Path) -> str:
    command = [str(release.python), "-c", REPLAY_GOLDEN_LOGS, str(ROOT)]
    return subprocess.check_output(command, cwd=directory, env=clean_environment(), text=True).strip()


def pause_twice(client: quorate.Client, queue: str) -> None:
    client.pause("queue", f"default/{queue}", reason="maintenance")
    client.pause("queue", f"default/{queue}")


def read_reasons(client: quorate.Client) -> dict[str, str]:
    return {pause.name.removeprefix("default/"): pause.reason for pause in client.operations.pauses()}


def test_golden_logs_replay_only_if_the_old_rule_stays(
    tmp_path: Path, corrected: Release, unconditional: Release
) -> None:
    assert replay_golden_logs(corrected, tmp_path) == "all logs replay"
    assert replay_golden_logs(unconditional, tmp_path).startswith("the state differs")


def test_corrected_rule_takes_effect_when_the_level_rises(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, corrected: Release, unconditional: Release
) -> None:
    faulty = build_checkout(tmp_path_factory.mktemp("faulty"), VERSION, [])
    machine = ManualBank(tmp_path)
    with machine.processes:
        machine.launch("a", faulty)
        machine.wait_until_ready("a")
        with quorate.Client([locate_peer(machine.data)], timeout=TIMEOUT_S, connect_timeout=TIMEOUT_S) as client:
            pause_twice(client, "before-upgrade")
            machine.shut_down("a")

            machine.launch("a", unconditional)
            assert machine.wait_for_exit("a", TIMEOUT_S) == 1
            assert "the log replays to a different state" in machine.latest_log("a")

            machine.launch("a", corrected)
            machine.wait_until_ready("a")
            pause_twice(client, "before-raise")
            assert client.operations.raise_level().level == changes.NEXT_LEVEL
            pause_twice(client, "after-raise")
            expected = {"before-upgrade": "", "before-raise": "", "after-raise": "maintenance"}
            assert read_reasons(client) == expected

            machine.restart("a", corrected)
            assert read_reasons(client) == expected
