"""Perform every procedure of `docs/operations` on real peers, with an application that uses every stable feature."""

import itertools
import re
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from quorate.consensus.fsm.history.archive import RECENT_MS
from tests.operations import procedures
from tests.operations.features import STABLE_FEATURES, Batch, read_result
from tests.operations.installation import Installation
from tests.operations.procedures import PROCEDURES, Procedure
from tests.operations.runbook import PAGES, run_commands
from tests.operations.shop import tasks

LIFE_CYCLE = (
    procedures.restore_lone_peer,
    procedures.roll_back_lone_peer,
    procedures.upgrade_lone_peer,
    procedures.grow_to_three_peers,
    procedures.restore_cluster,
    procedures.recover_from_one_peer,
    procedures.drain_crash_and_replace_disk,
    procedures.erase_customer,
    procedures.roll_back_cluster,
    procedures.upgrade_cluster,
    procedures.renew_and_revoke_credentials,
    procedures.replace_all_hosts,
)
"""One installation goes through these in order, so `restore_cluster` restores a cluster that was itself restored."""

PAGES_WITHOUT_PROCEDURE = {
    "capacity": "It has measurements and advice.",
    "clocks": "The operator only corrects the clocks, which tests/live/test_clocks.py simulates.",
    "dashboard": "It describes pages, which tests/browser opens.",
    "index": "It only links to the other pages.",
    "monitoring": "It explains alerts, which tests/deploy/test_prometheus.py raises.",
    "offline": "It ends before a peer starts.",
    "overload": "It explains rejections, which tests/live/test_overload.py causes.",
    "partitions": "The feature is provisional, and test_partitions.py runs the commands.",
    "sharding": "The feature is provisional, and tests/live/test_shard_operations.py has its procedures.",
    "stalled-tasks": "Its remedies act on single tasks. Every batch resumes, readies, retries and cancels some.",
    "worker-deployments": "It needs Kubernetes and Docker, under which tests/supervisors runs the commands.",
}

_batch_numbers = itertools.count()


class OldWork(NamedTuple):
    """Two batches whose finished tasks and keys are only in the history once the workflow `timer` has ended."""

    waiting: Batch
    finished: Batch
    timer: str


def start_batch(site: Installation) -> Batch:
    return Batch(site, f"batch{next(_batch_numbers)}")


def complete_batch(site: Installation) -> Batch:
    batch = start_batch(site)
    batch.advance()
    return batch


def leave_old_work(site: Installation, finished: Batch) -> OldWork:
    waiting = start_batch(site)
    return OldWork(waiting, finished, site.client.submit(tasks.nap, RECENT_MS / 1000 + 2).id)


def perform(site: Installation, procedure: Procedure, *older: Batch) -> Batch:
    """Perform a procedure while work is waiting, and check that the result is an ordinary cluster.

    Each of the `older` batches advances by one stage after the procedure.

    Returns:
        The batch that was left for this procedure, whose work has now finished.
    """
    recent = start_batch(site)
    site.note_highest_fence()

    procedure(site)
    site.wait_until_healthy()

    for batch in (recent, *older):
        batch.advance()
    new = complete_batch(site)
    run_commands(site, "quorate task replay shop.tasks", "quorate snapshot save latest.backup")
    site.stop_peers()
    site.start_peers()
    new.advance()
    return recent


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Installation]:
    with Installation(tmp_path_factory.mktemp("site")).serving() as site:
        yield site


@pytest.mark.slow
@pytest.mark.real_peers
@pytest.mark.timeout(2400)
def test_every_stable_feature_works_after_every_procedure(site: Installation) -> None:
    # Old work waits for two procedures, so that its timer has usually ended by its turn.
    old_work = deque(leave_old_work(site, complete_batch(site)) for _ in range(2))
    for procedure in LIFE_CYCLE:
        old = old_work.popleft()
        read_result(site, old.timer)
        finished = perform(site, procedure, old.waiting, old.finished)
        old.waiting.advance()
        old_work.append(leave_old_work(site, finished))
    for old in old_work:
        old.waiting.advance()
        old.finished.advance()


@pytest.mark.slow
@pytest.mark.real_peers
@pytest.mark.timeout(2400)
def test_every_stable_feature_works_on_a_worker_after_every_procedure(tmp_path_factory: pytest.TempPathFactory) -> None:
    """The voters lack the application. The worker must survive each procedure, unless the page says to replace it.

    The test above covers the voters, so this one saves time with one batch for each procedure, and no further restart.
    """
    with Installation(tmp_path_factory.mktemp("site"), has_worker=True).serving() as site:
        old = leave_old_work(site, complete_batch(site))
        for procedure in LIFE_CYCLE:
            batch = start_batch(site)
            site.note_highest_fence()
            procedure(site)
            site.wait_until_healthy()
            batch.advance()
        read_result(site, old.timer)
        old.waiting.advance()
        old.finished.advance()


@pytest.mark.real_peers
@pytest.mark.timeout(600)
def test_every_stable_feature_works_after_a_restored_peer_has_grown_to_three(site: Installation) -> None:
    """This is the part of the life cycle that the fast tier runs."""

    def restore_and_grow(site: Installation) -> None:
        procedures.restore_lone_peer(site)
        procedures.grow_to_three_peers(site)

    perform(site, restore_and_grow).advance()


def test_every_page_has_a_procedure_or_a_reason() -> None:
    assert set(LIFE_CYCLE) == PROCEDURES.keys()
    followed = {page for pages in PROCEDURES.values() for page in pages}
    assert sorted([*followed, *PAGES_WITHOUT_PROCEDURE]) == sorted(page.stem for page in PAGES.glob("*.md"))


def test_application_covers_the_list_of_stable_features() -> None:
    page = Path(PAGES.parent, "reference", "compatibility.md").read_text("utf-8")
    section = page.split("## Stable and provisional features")[1].split("Everything else")[0]
    assert re.findall(r"^- (.*)", section, re.MULTILINE) == list(STABLE_FEATURES)
