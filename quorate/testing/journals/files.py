"""The file format of a saved journal: everything that a replay of one workflow needs, as one JSON document.

Invariants:
- A file needs no cluster and no other file. It has the entries in the form of the HTTP API, and every large value.
- A value keeps its stored form, with exact numbers and its references to blobs, because a replay depends on both.
- The format may gain fields that have a default. Any other change needs a new `FORMAT_VERSION`.
"""

from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, Final, Literal, get_args

import msgspec

from quorate.api.tasks import ErrorInfo
from quorate.api.types import UlidString
from quorate.api.workflows import JournalEntryInfo
from quorate.conversion.blobs import BlobId, is_intact
from quorate.conversion.plain import encode_json, parse_exact_number
from quorate.errors import QuorateError
from quorate.node.system.private_files import write_file
from quorate.scheduling.model.journal import JournalEntry, JournalEvent
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.task import Attempt, Lineage, TaskError, TaskId

FORMAT: Final = "quorate-journal"
FORMAT_VERSION: Final = 1

Status = Literal["active", "waiting", "succeeded", "failed", "cancelled"]

_EVENTS = {kind.__struct_config__.tag: kind for kind in get_args(JournalEvent)}


class JournalError(QuorateError):
    """A journal cannot be saved, or a file does not contain a saved journal."""


class SavedResult(msgspec.Struct, kw_only=True):
    """The result of a dependency, and the handler that returned it."""

    id: UlidString
    handler: str
    version: str
    result: Any


class SavedTask(msgspec.Struct, kw_only=True, omit_defaults=True):
    """What a handler can learn about its task. The fields without a description are those of `TaskInfo`."""

    id: UlidString
    handler: str
    version: str = ""
    namespace: str
    queue: str
    key: str | None = None
    principal: str = ""
    labels: dict[str, str] = {}
    deadline: datetime | None = None
    schedule: str | None = None
    occurrence: datetime | None = None
    parent: str | None = None
    root: str | None = None
    rollouts: tuple[str, ...] = ()
    args: Any
    has_recorded_arguments: bool = False
    undoes: str | None = None
    results: list[SavedResult] = []
    """The results of the dependencies that the task receives."""
    awaits_results: bool = False
    """Whether a dependency has not ended."""

    def build_attempt(self) -> Attempt:
        # The namespaces of the ancestors only decide who may see their IDs.
        ancestors = TaskId(self.parent or ""), self.namespace, TaskId(self.root or ""), self.namespace
        return Attempt(
            task=TaskId(self.id),
            handler=self.handler,
            args=encode_json(self.args),
            attempt=1,
            fence=1,
            timeout_ms=0,
            deadline_ms=_to_ms(self.deadline),
            results={TaskId(each.id): encode_json(each.result) for each in self.results},
            namespace=self.namespace,
            queue=self.queue,
            principal=self.principal,
            labels=self.labels,
            key=self.key or "",
            trace="",
            schedule=self.schedule or "",
            occurrence_ms=_to_ms(self.occurrence),
            version=self.version,
            rollouts=self.rollouts,
            producers={TaskId(each.id): (each.handler, each.version) for each in self.results},
            lineage=Lineage(*ancestors) if self.parent or self.root else None,
            has_recorded_arguments=self.has_recorded_arguments,
            undoes=self.undoes or "",
        )


class _Header(msgspec.Struct, kw_only=True):
    format: Literal["quorate-journal"]
    format_version: int


class SavedJournal(_Header, kw_only=True, omit_defaults=True):
    """One workflow at one moment."""

    workflow: SavedTask
    status: Status
    """`waiting` if the workflow had acted on every entry and was suspended, and `active` if it may have had work."""
    result: Any = None
    """The result of a workflow that has succeeded."""
    error_type: str = ""
    """The type of the error of a workflow that has failed."""
    published: dict[str, Any] = {}
    """The committed published values, by name."""
    build: str = ""
    """The build of Quorate that the cluster ran, if the workflow has published values."""
    entries: list[JournalEntryInfo]
    children: list[SavedTask] = []
    """The unfinished children that are plain tasks. A child workflow has a journal of its own."""
    gaps: list[str] = []
    """Descriptions of what the cluster has lost or withheld."""
    blobs: dict[BlobId, bytes] = {}
    """The large values that the other fields refer to. JSON has them in base64."""

    @property
    def has_started(self) -> bool:
        return any(entry.event == "started" for entry in self.entries)

    @property
    def has_ended(self) -> bool:
        return self.status not in ("active", "waiting")


def write_journal(journal: SavedJournal, directory: Path) -> Path:
    """Write a file that only its owner can read. It replaces an earlier file of the same workflow."""
    name = journal.workflow.handler.replace(":", "_").replace("/", "_")
    path = directory / f"{name}-{journal.workflow.id}.json"
    write_file(path, msgspec.json.format(encode_json(journal)) + b"\n")
    return path


def read_journals(path: Path) -> Iterator[tuple[Path, SavedJournal]]:
    """Read a file, or the `*.json` files in a directory and its subdirectories. Raise `JournalError` for a bad one."""
    files = sorted(path.rglob("*.json")) if path.is_dir() else [path]
    if not files:
        raise JournalError(f"{path} contains no saved journals; create them with `quorate task replay --save`")
    for file in files:
        try:
            journal = _decode(file.read_bytes())
        except OSError as error:
            raise JournalError(f"cannot read the saved journal {file}: {error.strerror or error}") from None
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise JournalError(f"{file} is not a valid saved journal: {error}") from None
        yield file, journal


def _decode(content: bytes) -> SavedJournal:
    version = msgspec.json.decode(content, type=_Header).format_version
    if version != FORMAT_VERSION:
        raise ValueError(f"it has format version {version}, but this release of Quorate reads version {FORMAT_VERSION}")
    journal = msgspec.json.Decoder(SavedJournal, float_hook=parse_exact_number).decode(content)
    for number, entry in enumerate(journal.entries):
        if entry.number != number:
            raise ValueError(f"entry {number} has the number {entry.number}")
        if entry.event not in _EVENTS:
            raise ValueError(f"entry {number} has the unknown event {entry.event!r:.80}")
        try:
            msgspec.msgpack.decode(msgspec.msgpack.encode(parse_entry(entry)), type=JournalEntry)
        except (msgspec.ValidationError, OverflowError) as error:
            raise ValueError(f"entry {number} is not a valid `{entry.event}` entry: {error}") from None
    if journal.has_ended and not journal.has_started:
        raise ValueError("the workflow has ended, but has no `started` entry")
    for blob, data in journal.blobs.items():
        if not is_intact(blob, [data]):
            raise ValueError(f"the large value {blob:.130} does not match its checksum")
    return journal


def parse_entry(info: JournalEntryInfo) -> JournalEntry:
    """Convert an entry of the HTTP API back to the stored form."""
    fields = msgspec.structs.asdict(info) | {
        "start": bytes(info.start_bytes),  # A replay needs only its size, for `journal_used`.
        "due_ms": _to_ms(info.due),
        "value": encode_json(info.value) if info.has_value or info.event != "observed" else None,
        "result": encode_json(info.value) if info.outcome == "succeeded" else None,
        "error": info.error and _parse_error(info.error),
        "retry_ms": None if info.retry_s is None else round(info.retry_s * 1000),
        "call": info.call or None,
        "update_key": "",
        # A replay does not compare the following fields.
        "failed_calls": (),
        "point": RetryPoint(),
        "has_completed_calls": False,
    }
    kind = _EVENTS[info.event]
    return JournalEntry(_to_ms(info.at), kind(*[fields[name] for name in kind.__struct_fields__]))


def _parse_error(info: ErrorInfo) -> TaskError:
    # Unlike a value, an attribute is stored with ordinary floats.
    rounded = msgspec.json.decode(encode_json(info), type=ErrorInfo)
    return TaskError.from_fields(msgspec.to_builtins(rounded))


def _to_ms(at: datetime | None) -> int:
    return 0 if at is None else round(at.timestamp() * 1000)
