"""The procedures of `docs/operations`. Each function runs the commands that its page shows."""

import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.live.processes import ROOT
from tests.operations.features import is_known, read_result, wait_for
from tests.operations.installation import LONE_UNIT, Installation
from tests.operations.runbook import run_commands, run_runbook
from tests.operations.shop import tasks
from tests.upgrades import changes
from tests.upgrades.wheels import Release, build_checkout, read_version

Procedure = Callable[[Installation], None]

PROCEDURES: dict[Procedure, tuple[str, ...]] = {}
"""The pages that each procedure follows."""
SHORT_DRAIN = {r"--grace-period \d+": "--grace-period 1"}
"""Some tasks never finish by themselves, so a drain always uses its whole grace period."""
PAUSE_S = 0.2


def follows(*pages: str) -> Callable[[Procedure], Procedure]:
    def register(procedure: Procedure) -> Procedure:
        PROCEDURES[procedure] = pages
        return procedure

    return register


@contextmanager
def assert_no_downtime(site: Installation) -> Iterator[None]:
    """Run tasks during and after the block with the application's client, and assert that each returns its result."""
    stopped = threading.Event()
    results: list[object] = []
    failures: list[Exception] = []

    def work() -> None:
        is_last = False
        while not is_last:
            is_last = stopped.wait(PAUSE_S)
            try:
                results.append(site.client.run("builtin.echo", number=len(results)))
            except Exception as error:  # noqa: BLE001  # Asserted below.
                failures.append(error)

    worker = threading.Thread(target=work)
    worker.start()
    try:
        yield
    finally:
        stopped.set()
        worker.join()
    assert not failures
    assert results == [{"number": number} for number in range(len(results))]
    assert len(results) > 1


@contextmanager
def assert_later_writes_are_lost(site: Installation) -> Iterator[None]:
    """Write to the running peers, and assert that the block returns the cluster to an earlier state."""
    lost = site.client.submit(tasks.book.options(held=True), "lost", "lost").id
    site.note_highest_fence()
    yield
    site.wait_until_healthy()
    assert not is_known(site, lost)


def remove_old_data(site: Installation) -> None:
    for path in site.directory.glob("data/*.old"):
        shutil.rmtree(path)


def build_release(site: Installation, *, is_minor: bool) -> Release:
    """Build the next patch release, or the minor release that follows it. Each adds a feature level."""
    major, minor, patch = map(int, read_version(ROOT).split(".")[:3])
    version = f"{major}.{minor + 1}.0" if is_minor else f"{major}.{minor}.{patch + 1}"
    if version not in site.releases:
        patches = changes.declare_two_feature_levels() if is_minor else changes.declare_feature_level()
        site.releases[version] = build_checkout(site.directory / version, version, patches)
    return site.releases[version]


def wait_for_level(site: Installation, level: int) -> None:
    wait_for(lambda: site.client.cluster().level == level, f"the feature level is {level}")


# --- A lone peer ---


@follows("one-machine")
def restore_lone_peer(site: Installation) -> None:
    run_runbook("one-machine", site, "Backup and restore", block=0)
    with assert_later_writes_are_lost(site):
        site.stop_peers()
        run_runbook("one-machine", site, "Backup and restore", block=1)
        site.start_peers()
    remove_old_data(site)


@follows("one-machine")
def upgrade_lone_peer(site: Installation) -> None:
    release = build_release(site, is_minor=False)
    site.stop_peers()
    site.install(release)
    site.systemctl("start", LONE_UNIT)
    if site.has_worker and site.worker_release is not release:
        assert "Install the version of Quorate that the voters run." in site.wait_for_worker_failure()
        site.replace_worker()
    site.wait_until_healthy()
    wait_for_level(site, changes.NEXT_LEVEL)


@follows("one-machine")
def roll_back_lone_peer(site: Installation) -> None:
    upgrade_lone_peer(site)
    with assert_later_writes_are_lost(site):
        site.stop_peers()
        site.install(None)
        run_runbook("one-machine", site, "Roll back")
        site.start_peers()
    assert site.client.cluster().level == changes.NEXT_LEVEL - 1


@follows("growing")
def grow_to_three_peers(site: Installation) -> None:
    site.members = list("abc")
    (site.directory / "peers.env").write_text("export QUORATE_TOKEN=$(cat web.token)")
    run_runbook("growing", site)
    site.rotate_worker_token()
    site.start_application()
    assert site.client.cluster().missing_voters == ""
    assert not (site.directory / f"{LONE_UNIT}.pid").exists()


# --- A cluster ---


@follows("snapshots")
def restore_cluster(site: Installation) -> None:
    edits = {"cluster live": "cluster local", r"\b[01]\b(?= (un)?finished|$)": "..."}
    run_runbook("snapshots", site, "Create and verify a backup", edits=edits)
    with assert_later_writes_are_lost(site):
        run_runbook("snapshots", site, "Restore a backup", edits=edits)
    remove_old_data(site)


@follows("recovery")
def recover_from_one_peer(site: Installation) -> None:
    # A task that has run on the survivor shows that it has stored all earlier writes.
    read_result(site, site.client.options(where={"peer": "a"}).submit("builtin.noop").id)
    site.systemctl("crash", "b", "c")
    run_runbook("recovery", site)


@follows("leadership", "drain", "restarts", "deployment")
def drain_crash_and_replace_disk(site: Installation) -> None:
    with assert_no_downtime(site):
        run_runbook("leadership", site)
        run_runbook("drain", site, edits=SHORT_DRAIN)
    (site.directory / "b.log").write_text("")  # The page waits for a line that earlier restarts have logged too.
    run_runbook("restarts", site)
    site.wait_until_healthy()
    run_commands(site, "systemctl stop quorate@a", "mv data/a data/a.old", "systemctl start quorate@a")
    remove_old_data(site)


@follows("erasure")
def erase_customer(site: Installation) -> None:
    secret = "ada@example.com"

    def list_copies() -> list[str]:
        search = ["grep", "--recursive", "--files-with-matches", "--devices=skip", secret, "data"]
        return subprocess.run(search, cwd=site.directory, capture_output=True, text=True, check=False).stdout.split()

    site.set_flag(secret)
    read_result(site, site.client.submit(tasks.deliver.options(labels={"customer": "1042"}), secret).id)
    assert list_copies()
    run_runbook("erasure", site, "Erasing personal data", edits={"=1042$": "=1042 --yes 1"})
    assert list_copies() == []


@follows("upgrades", "rolling")
def roll_back_cluster(site: Installation) -> None:
    previous, level = site.release, site.client.cluster().level
    with assert_no_downtime(site):
        install_on_all_peers(site)
        site.install(previous)
        run_runbook("rolling", site, edits=SHORT_DRAIN)
    assert site.client.cluster().level == level


@follows("upgrades")
def upgrade_cluster(site: Installation) -> None:
    with assert_no_downtime(site):
        install_on_all_peers(site)
        site.replace_worker()
        run_runbook("upgrades", site, "6. Raise the feature level")
    wait_for_level(site, changes.NEXT_LEVEL + 1)


def install_on_all_peers(site: Installation) -> None:
    """Follow steps 1 to 5 of an upgrade."""
    release = build_release(site, is_minor=True)
    run_runbook("upgrades", site, "1. Back up and check the versions")
    edits = {r"/opt/\S+/quorate": " ".join(release.command()), "shop.workflows": "shop.tasks"}
    run_runbook("upgrades", site, "3. Replay the unfinished workflows", edits=edits)
    site.install(release, "c")
    run_runbook("upgrades", site, "4. Upgrade one peer", edits=SHORT_DRAIN)
    site.install(release)
    run_runbook("upgrades", site, "4. Upgrade one peer", edits={**SHORT_DRAIN, "--only c": "--only a,b", "^c ": "b "})

    def list_versions() -> set[str | None]:
        return {peer.version for peer in site.client.cluster().peers if peer.voter}

    wait_for(lambda: list_versions() == {release.version}, "all are upgraded")


@follows("deployment", "joining", "revocation")
def renew_and_revoke_credentials(site: Installation) -> None:
    """The peers get new certificates without a restart. A fourth peer then joins, and is treated as compromised."""
    processes = [(site.directory / f"{peer}.pid").read_text() for peer in site.members]
    with assert_no_downtime(site):
        run_runbook("deployment", site, "Renew the certificates")  # The peers read the workstation's files.
        wait_for(lambda: all(map(site.presents_current_certificate, site.members)), "the peers reload them")
        run_commands(site, "quorate tokens create cluster.yaml ci")
        other_token = {r"-f4\)": f"-f4 | grep -vx {site.worker_token['id']})"} if site.worker_token else {}
        run_runbook("joining", site, edits={r"(?<! -)\bd\b": "g", "http://": "https://", **other_token})
        run_runbook("revocation", site, edits={r"\bc\b": "g"})
        site.systemctl("stop", "g")
    assert [(site.directory / f"{peer}.pid").read_text() for peer in site.members] == processes


@follows("replacement")
def replace_all_hosts(site: Installation) -> None:
    with assert_no_downtime(site):
        run_runbook("replacement", site, edits=SHORT_DRAIN)
    site.members = list("def")
    site.file = site.directory / "current.yaml"
    site.wait_until_healthy()  # The worker has followed the voters, although none of its endpoints is left.
    site.replace_worker()
    site.start_application()
