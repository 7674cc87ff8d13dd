"""Records the journals that a cluster stores for the sample workflows, and replays them with the current runtime."""

import contextlib
import dataclasses
import lzma
import tempfile
from pathlib import Path

import msgspec
from msgspec.structs import replace

import quorate
from quorate.consensus.replica.archives import read_journal
from quorate.conversion.plain import encode_json
from quorate.node.http.tasks.workflows import render_entry
from quorate.node.workflows.check import create_context, dry_run
from quorate.scheduling.model.journal import Ended, JournalEntry, TimedOut
from quorate.scheduling.model.task import TaskId
from quorate.selftest.digests import DIGESTS
from quorate.selftest.workflows import HANDLERS, QUOTE, list_samples
from quorate.testing import Cluster
from quorate.testing.journals.check import DeployChecker
from quorate.testing.journals.download import download_journal
from quorate.testing.journals.files import SavedJournal, read_journals
from tests.formats import journal_workflows as flows

NAME = "journals.xz"
OUTCOMES = {"succeeded": "Succeeded", "failed": "Failed", "cancelled": "AcceptCancel"}


class FrozenJournal(msgspec.Struct):
    saved: bytes
    """The file of `quorate task replay --save`."""
    stored: bytes
    """The entries in the encoding of the state machine."""

    def read_entries(self) -> list[JournalEntry]:
        return msgspec.msgpack.decode(self.stored, type=list[JournalEntry])

    def read_saved(self) -> SavedJournal:
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "journal.json")
            path.write_bytes(self.saved)
            return next(read_journals(path))[1]


class Archive(msgspec.Struct):
    journals: list[FrozenJournal]
    digests: dict[int, dict[str, str]]


def read(path: Path) -> Archive:
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=Archive)


def find_problems(archive: Archive) -> dict[str, list[str]]:
    """Replay both forms of every journal, and return the problems by handler."""
    checker = DeployChecker([flows.__name__], HANDLERS)
    problems = {}
    for frozen in archive.journals:
        saved = frozen.read_saved()
        findings = checker.check(saved)
        found = findings.problems + findings.warnings
        handler = checker.registry.get(saved.workflow.handler)
        assert handler is not None
        context = create_context(saved.workflow.build_attempt(), saved.blobs, checker.registry)
        outcome = dry_run(handler, context, frozen.read_entries(), reads_ahead=False).outcome
        if type(outcome).__name__ != OUTCOMES.get(saved.status, "Returned"):
            found.append(f"the workflow was {saved.status}, but its replay ends with {outcome}")
        if found:
            problems[handler.name] = found
    return problems


def write(folder: Path) -> None:
    with Cluster(seed=1) as cluster:
        cluster.force_replays = False
        cluster.register(flows, *HANDLERS)
        _run_samples(cluster)
        _run_operated_workflows(cluster)
        workflows = sorted(info.id for info in cluster.tasks() if info.workflow is not None)
        archive = Archive([_freeze(cluster, task) for task in workflows], DIGESTS)
    (folder / NAME).write_bytes(lzma.compress(msgspec.msgpack.encode(archive)))


def _run_samples(cluster: Cluster) -> None:
    for sample in list_samples().values():
        handle = cluster.submit(sample.request)
        for name, value in sample.messages:
            cluster.run(60)
            with contextlib.suppress(quorate.UpdateRejectedError):
                (handle.update if name == QUOTE.name else handle.signal)(name, value)
        handle.result()


def _run_operated_workflows(cluster: Cluster) -> None:
    ticket = {"at": "2024-10-27T02:30:00+01:00[Europe/Berlin]", "scan": bytes(300_000)}
    for restarts in (0, 1):
        sleeping = cluster.submit("frozen.sleeping", ticket, restarts)
        cluster.run(10)
        sleeping.signal("undeclared", "skipped")
        sleeping.signal("undeclared", 1)

    flows.outages.add("service")
    flows.retried.submit()
    retried = flows.retried.submit()
    with contextlib.suppress(quorate.QuorateError):
        retried.update(QUOTE, 1)
    cluster.run(60)
    flows.outages.clear()
    cluster.retry(retried.id)

    cancelled = flows.cancelled.options(key="cancelled").submit()
    flows.timed_out.submit().result()
    flows.detected.submit().result()
    flows.encoded.submit().result()
    cancelled.cancel()
    for skip in (False, True):
        cluster.run(60)
        cluster.ready(cancelled.id, skip=skip)

    cluster.deploy(flows.declare_deployed(dataclasses.make_dataclass("Receipt", [("cents", int)]), "old"))
    deployed = cluster.submit("frozen.deployed")
    cluster.run(10)
    cluster.deploy(flows.deployed)
    cluster.run(3_600)
    cluster.ready(deployed.id, accept="note")
    deployed.result()


def _freeze(cluster: Cluster, task: str) -> FrozenJournal:
    peer = cluster._world.hosts[cluster.leader].peer
    assert peer is not None
    workflow = peer.find(TaskId(task))
    assert workflow is not None
    entries = [_remove_paths(entry) for entry in read_journal(peer.replica, workflow, 0, 1 << 30).entries]
    saved = download_journal(cluster, task)
    for info, entry in zip(saved.entries, entries, strict=True):
        info.error, info.stack = render_entry(info.number, entry).error, ""
    return FrozenJournal(encode_json(saved), msgspec.msgpack.encode(entries))


def _remove_paths(entry: JournalEntry) -> JournalEntry:
    event = entry.event
    if isinstance(event, Ended) and event.error is not None:
        return replace(entry, event=replace(event, error=replace(event.error, traceback="")))
    return replace(entry, event=replace(event, stack="")) if isinstance(event, TimedOut) else entry
