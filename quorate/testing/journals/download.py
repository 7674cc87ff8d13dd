"""Read everything that a replay of a workflow needs from a cluster.

Invariants:
- The entries belong to the arguments, even if the workflow restarts while it is read.
- What the cluster has lost or withholds becomes a gap in the journal of one workflow, and not an error.
"""

from dataclasses import replace
from datetime import datetime
from functools import partial
from http import HTTPStatus
from os import PathLike
from pathlib import Path
from typing import Any, TypeVar, cast

import msgspec

from quorate.api import cluster as cluster_api
from quorate.api import tasks as tasks_api
from quorate.api import workflows as workflows_api
from quorate.api.endpoint import Endpoint
from quorate.api.tasks import TaskInfo
from quorate.api.types import MAX_PAGE_SIZE
from quorate.api.workflows import JournalEntryInfo
from quorate.client.blobs import download_blob
from quorate.client.core import ClientCore
from quorate.client.sync import Client
from quorate.conversion.blobs import BlobId, find_blobs, size_of
from quorate.conversion.plain import encode_json, parse_exact_number
from quorate.conversion.uploads import remove_links
from quorate.errors import NotFoundError, RequestRejectedError
from quorate.node.system.build import BUILD
from quorate.scheduling.model.task import State
from quorate.testing.journals.files import (
    FORMAT,
    FORMAT_VERSION,
    JournalError,
    SavedJournal,
    SavedResult,
    SavedTask,
    Status,
    write_journal,
)

T = TypeVar("T")

READ_TRIES = 5
"""How often a workflow is read if it restarts meanwhile. After that, it counts as one that has just restarted."""
_UNREADABLE = (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND, HTTPStatus.GONE)


def save_journal(client: Client, task: str, directory: str | PathLike[str]) -> Path:
    """Save a workflow as a JSON file, which `replay_journals` and `quorate task replay --from` replay.

    The file contains the workflow's arguments, results and signals, so only its owner can read it.

    Args:
        client: A client of a real cluster, or the `cluster` fixture.
        task: Task ID of an unfinished workflow, or of a finished one whose journal is still retained.
        directory: Where to create the file. It is created if necessary.

    Returns:
        The path of the file, which is named after the handler and the task ID. An existing file is replaced.

    Raises:
        NotFoundError: The task does not exist.
        JournalError: The task is not a workflow, or its journal is no longer retained.
    """
    return write_journal(download_journal(client, task), Path(directory))


def download_journal(client: Client, task: str) -> SavedJournal:
    """Read a workflow. Raises the same errors as `save_journal`."""
    info, entries = _read_workflow(client, task)
    if info.workflow is None:
        raise JournalError(f"task {task} has no journal, because {info.handler} is not a workflow")
    status = _find_status(info, entries)
    gaps = list[str]()
    started_at = next((entry.at for entry in entries if entry.event == "started"), None)
    journal = SavedJournal(
        format=FORMAT,
        format_version=FORMAT_VERSION,
        workflow=_describe_task(client, info, started_at, gaps),
        status=status,
        result=info.result if status == "succeeded" else None,
        error_type=info.error.type if status == "failed" and info.error else "",
        published={name: each.value for name, each in info.workflow.published.items()},
        entries=entries,
        gaps=gaps,
    )
    if journal.has_ended and not journal.has_started:
        raise JournalError(f"workflow {task} has ended, and its journal is no longer retained or it never started")
    if journal.published:
        journal.build = _read_build(client)
    if not journal.has_ended:
        children = _read_unfinished_children(client, entries, gaps)
        journal.children = [_describe_task(client, child, None, gaps) for child in children]
    for namespace in sorted({entry.namespace for entry in entries if _is_hidden(entry)}):
        gaps.append(f"replaying a call needs the `read` permission in the namespace {namespace}")
    journal.blobs = _download_blobs(client, journal, gaps)
    return journal


def download_child(client: Client, task: str) -> tuple[SavedTask, dict[BlobId, bytes]] | None:
    """Read a plain task and its large values. Return None if it no longer needs its handler."""
    try:
        info = _fetch(client, tasks_api.GET, task)
    except NotFoundError:
        return None
    if not _is_unfinished_task(info):
        return None
    child = _describe_task(client, info, None, [])
    return child, _download_blobs(client, child, [])


def _read_build(client: Client) -> str:
    """Return the build of Quorate that the cluster runs. Simulated peers run the local one under another name."""
    build = client._runner.run(lambda core: core.transport.call(cluster_api.STATUS, query={"local": "true"})).build
    return BUILD if build.startswith("sim+") else build


def _download_blobs(client: Client, saved: SavedJournal | SavedTask, gaps: list[str]) -> dict[BlobId, bytes]:
    blobs = {}
    for blob in dict.fromkeys(find_blobs(encode_json(saved))):
        try:
            blobs[blob] = client._runner.run(partial(_download, blob))
        except RequestRejectedError as error:
            _add_gap(gaps, f"a value of {size_of(blob):,} bytes", error)
    return blobs


def _read_workflow(client: Client, task: str) -> tuple[TaskInfo, list[JournalEntryInfo]]:
    for _ in range(READ_TRIES):
        entries = _read_entries(client, task)
        info = _fetch(client, tasks_api.GET, task)
        if info.has_ended and info.workflow is not None and info.workflow.journal_length != len(entries):
            continue
        start = next((entry for entry in entries if entry.event == "started"), None)
        if start is None:
            return info, entries
        current = _fetch(client, workflows_api.JOURNAL, task, cursor=start.number, limit=1)
        if current.entries == [start]:  # A restart would have replaced this entry.
            return info, entries
    return _fetch(client, tasks_api.GET, task), []


def _read_entries(client: Client, task: str) -> list[JournalEntryInfo]:
    entries: list[JournalEntryInfo] = []
    while True:
        page = _fetch(client, workflows_api.JOURNAL, task, cursor=len(entries), limit=MAX_PAGE_SIZE)
        for entry in page.entries:
            if entry.event == "replied":
                entry.value = None  # No replay needs it.
        entries += page.entries
        if page.cursor is None:
            return entries


def _find_status(info: TaskInfo, entries: list[JournalEntryInfo]) -> Status:
    assert info.workflow is not None
    if info.has_ended:
        return cast(Status, info.state.value)
    if info.phase == "failure":
        return "failed"  # Only its failure handler is left.
    is_suspended = info.state in (State.BLOCKED, State.SCHEDULED) and bool(info.workflow.waiting_for)
    is_current = info.workflow.journal_length == len(entries)
    return "waiting" if is_suspended and is_current and not info.reason else "active"


def _describe_task(client: Client, info: TaskInfo, started_at: datetime | None, gaps: list[str]) -> SavedTask:
    copied = {name: getattr(info, name) for name in SavedTask.__struct_fields__ if hasattr(info, name)}
    task = SavedTask(**copied, rollouts=info.workflow.rollouts if info.workflow else ())
    for dependency in info.after:
        try:
            found = _fetch(client, tasks_api.GET, dependency)
        except RequestRejectedError as error:
            _add_gap(gaps, f"the result of the dependency {dependency}", error)
            continue
        # A workflow that started after its dependency had failed never sees the result of a retry.
        is_later = started_at is not None and found.ended_at is not None and found.ended_at > started_at
        if found.state is State.SUCCEEDED and not (is_later and info.on_dependency_failure == "run"):
            result = SavedResult(id=found.id, handler=found.handler, version=found.version, result=found.result)
            task.results.append(result)
        elif started_at is None and not found.has_ended:
            task.awaits_results = True
    return task


def _read_unfinished_children(client: Client, entries: list[JournalEntryInfo], gaps: list[str]) -> list[TaskInfo]:
    unfinished: dict[str, None] = {}
    for entry in entries:
        if entry.event == "called" and entry.kind == "task":
            unfinished[entry.call] = None
        elif entry.event == "ended":
            unfinished.pop(entry.call, None)
    children = []
    for child in unfinished:
        try:
            children.append(_fetch(client, tasks_api.GET, child))
        except RequestRejectedError as error:
            _add_gap(gaps, f"the child {child}", error)
    return list(filter(_is_unfinished_task, children))


def _is_unfinished_task(info: TaskInfo) -> bool:
    return info.workflow is None and not info.has_ended and info.phase == "main"


def _is_hidden(entry: JournalEntryInfo) -> bool:
    """Return whether the cluster has withheld the outcome of a child in another namespace."""
    return bool(entry.namespace) and entry.outcome in ("succeeded", "failed") and not (entry.peer or entry.error)


def _add_gap(gaps: list[str], subject: str, error: RequestRejectedError) -> None:
    """Describe something that cannot be read. Raise the error if trying again may help."""
    if error.status not in _UNREADABLE:
        raise error
    gaps.append(f"{subject} cannot be read: {error.detail}")


async def _download(blob: BlobId, core: ClientCore) -> bytes:
    return await download_blob(core.transport, blob)


def _fetch(client: Client, endpoint: Endpoint[T], task: str, **query: str | int | None) -> T:
    """Read a resource with its values in their stored form. Rounded numbers would change the replayed calls."""
    untyped: Endpoint[Any] = replace(endpoint, response=bytes)  # type: ignore[arg-type]
    body = client._runner.run(lambda core: core.transport.call(untyped, task, query=query))
    try:
        return msgspec.json.Decoder(endpoint.response, float_hook=parse_exact_number).decode(remove_links(body))
    except msgspec.DecodeError as error:
        raise endpoint.invalid_response(error) from error
