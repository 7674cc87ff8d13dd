"""An upgraded peer finds each of these undeclared changes, none of which affects the state machine."""

import logging
import runpy
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest

from quorate.consensus.compatibility import schemas
from quorate.consensus.fsm.records import keys
from quorate.consensus.islands import offline_log, outbox
from quorate.consensus.protocol.messages import AppendEntriesReply, Message
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.storage import backup_format, wal_format, wal_recovery
from quorate.conversion import blobs
from quorate.node.history import database, writer
from quorate.node.http import request
from quorate.node.http.coordination import owners
from quorate.node.security import tokens
from quorate.node.transport import frames
from quorate.scheduling.cron import calendar
from quorate.scheduling.model import effects, failures, rollout, shards
from quorate.scheduling.workflows.messages import Messages
from quorate.scheduling.workflows.published import Publications
from quorate.scheduling.workflows.replay import Replay
from quorate.scheduling.workflows.requested_calls import RequestedCalls
from quorate.scheduling.workflows.timers import Timers
from quorate.selftest import digests
from tests.planting import plant

CHANGES: list[tuple[str, Callable[..., Any], str, str]] = [
    ("history rows", database.checksum_of, ">> 32", "& 0xFFFFFFFF"),
    ("history rows", writer._to_columns, "row.key,", "row.key.lower(),"),
    ("history rows", failures.name_failure_group, '",".join', '";".join'),
    ("log files", wal_format.read_record, "if mask:", "if False:"),
    ("log files", wal_recovery._WalReplay._apply_record, ".decode() or None", ".decode() and None"),
    ("log files", RaftLog.checksum_at, "crc32(command, checksum)", "crc32(command)"),
    ("backup files", backup_format.write, "digest_size=32", "digest_size=16"),
    ("outbox and island files", offline_log.read_records, "crc32(data[start:offset])", "crc32(data[start:offset], 1)"),
    ("file names", outbox._name, ":012", ":013"),
    ("large values", blobs.is_intact, "xxh3_64()", "xxh3_64(seed=1)"),
    ("peer frames", frames.encode_frame, "size, _PLAIN", "size + 1, _PLAIN"),
    ("names in requests", owners.parse_address, "parse_name(request)", "parse_name(request).lower()"),
    ("names in requests", owners.derive_session_id, 'person=b"session"', 'person=b"owner"'),
    ("names in requests", request.address_key, "digest_size=12", "digest_size=16"),
    ("names of records", keys.name_submission, "namespace, key)", "key, namespace)"),
    ("stored hashes", tokens.hash_token, "token.encode", "token.lower().encode"),
    ("stored hashes", effects.checksum_of, 'b"checkpoint"', 'b"state"'),
    ("shard routing", shards.ShardMap.shard_of, "get(namespace,", "get(namespace.lower(),"),
    ("schedules", calendar.jitter_ms, '"big"', '"little"'),
    ("schedules", calendar.next_ms, "after_ms // 1000, zone", "after_ms // 1000, None"),
    ("rollouts and retry delays", rollout.select_variant, "task.key or task.id", "task.id"),
    ("buffered signals and updates", Messages.deliver, ".append(position", ".appendleft(position"),
    ("buffered signals and updates", Messages.find_arrival, "else position", "else -position"),
    ("buffered signals and updates", Publications.set, "if moment > ", "if name not in self.pending and moment > "),
    ("signals before the start", Replay.start, "self._deliver(position)", "pass"),
    ("backlog of signals", Messages.load_from_backlog, "insert(self._backlog_counts[name],", "insert(0,"),
    ("backlog of signals", Messages.find_arrival, "number - BACKLOG_NUMBER_LIMIT", "-number"),
    ("cancellation among signals", Replay._deliver, "self.cancellation.fire(self.cursor)", "pass"),
    ("cancellation before the start", Replay.advance, "_postponed.popleft()", "_postponed.pop()"),
    ("order of completions", RequestedCalls.end, "call.fire(position)", "call.fire(call.number)"),
    ("simultaneous events", Timers.schedule, "next(self._numbers)", "-next(self._numbers)"),
    ("simultaneous events", Replay.advance, "if self.timers.", "if isinstance(entry.event, Tick) and self.timers."),
    ("signals after a retry", Messages.rewind, "self._withdrawn.update(event.positions)", "pass"),
    ("signals after a retry", Timers.resume, "record.due_ms + paused_ms", "record.due_ms"),
]


@pytest.mark.parametrize(
    ("sample", "function", "old", "new"), CHANGES, ids=[f"{each[0]}-{each[1].__name__}" for each in CHANGES]
)
def test_changed_function_fails_the_self_test(
    monkeypatch: pytest.MonkeyPatch, sample: str, function: Callable[..., Any], old: str, new: str
) -> None:
    source = digests.list_sources(1)[sample]
    assert digests.compute_sample_digest(source) == digests.DIGESTS[1][sample]
    plant(monkeypatch, function, old, new)
    assert digests.compute_sample_digest(source) != digests.DIGESTS[1][sample]


def test_reordered_fields_of_a_message_make_the_builds_incompatible(monkeypatch: pytest.MonkeyPatch) -> None:
    released = schemas.fingerprint_schemas()
    fields = [(field.name, field.type) for field in msgspec.structs.fields(AppendEntriesReply)]
    ok, match = map(AppendEntriesReply.__struct_fields__.index, ("ok", "match"))
    fields[ok], fields[match] = fields[match], fields[ok]
    changed: Any = msgspec.defstruct("Reply", fields, array_like=True, tag=AppendEntriesReply.__struct_config__.tag)
    for kind in set(get_args(Message)) - {AppendEntriesReply}:
        changed |= kind
    monkeypatch.setattr(schemas, "Message", changed)
    monkeypatch.setattr(schemas, "fingerprint_schemas", schemas.fingerprint_schemas.__wrapped__)
    assert "different formats for peer messages" in schemas.find_schema_difference(released)


def run_failing_self_test(monkeypatch: pytest.MonkeyPatch, error: Exception) -> None:
    def fail() -> None:
        raise error

    monkeypatch.setattr(digests, "list_sources", lambda _runtime: {"schedules": fail})
    monkeypatch.setattr(logging, "disable", lambda _level: None)
    runpy.run_path(str(Path(digests.__file__).with_name("__main__.py")))


def test_self_test_shows_the_error_of_a_sample(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="7"):
        run_failing_self_test(monkeypatch, KeyError("hour"))
    assert "schedules (KeyError('hour'))" in capsys.readouterr().out


def test_self_test_without_memory_reaches_no_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(MemoryError):
        run_failing_self_test(monkeypatch, MemoryError())
