"""The digests of what the samples store, and their comparison with this installation.

Invariant: a released digest never changes. New behavior needs a new feature level, applies only to the journals with
that `Started.runtime`, and adds its own digests.
"""

import contextvars
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Any

import msgspec

from quorate.api.tasks import TaskRequest
from quorate.conversion.blobs import pack
from quorate.conversion.plain import encode_json
from quorate.conversion.requests import normalize_request
from quorate.cron import derive_schedule_name
from quorate.node.admission.decode import decode
from quorate.node.admission.tasks import compute_digest
from quorate.node.handlers.builtin_workflows import ready_made_workflows
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.workflows.check import MemoryFiles
from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import TaskId
from quorate.selftest import derivations, formats, orderings
from quorate.selftest.recorder import Recorder
from quorate.selftest.values import NUMBERS
from quorate.selftest.workflows import HANDLERS, Sample, echo, list_samples

DIGESTS: dict[int, dict[str, str]] = {
    1: {
        "encoding of scalars": "6e14ac6a9bf2b5d9",
        "encoding of formats": "0284d947d851f71f",
        "encoding of collections": "d9f207f65ef4001a",
        "encoding of records": "001b12027961b7a8",
        "encoding of attrs": "72cd0ffde925099e",
        "encoding of pydantic": "c5ad306670037e41",
        "order of calls": "d75c71c20a8f2de7",
        "order of branches": "494a5b954ed1c0d4",
        "order of races": "3fe64aa39b0afd2e",
        "order of compensations": "a30958cb5e446995",
        "order of async compensations": "a3cfc39c9df49c87",
        "random values": "6216ebb2d79e610d",
        "signals and updates": "ac2f619ee24e1fa7",
        "builtin.sequential": "4deebde4e14fd1b2",
        "builtin.parallel": "24c6a3e8d3997c0b",
        "builtin.pipelined": "7346f36d65a2f775",
        "builtin.worker_pool": "5a261cbe00b68dbf",
        "builtin.map_reduce": "03d665c6b5b22679",
        "builtin.batch": "b0f770ba54f7ba3f",
        "buffered signals and updates": "580617c57c7f8f95",
        "signals before the start": "10ab632e7cf91039",
        "backlog of signals": "1443d9ba02e92450",
        "cancellation among signals": "d62a5814939c77f2",
        "cancellation before the start": "ed0b283b70368d59",
        "order of completions": "ec7570826f42cb25",
        "simultaneous events": "89a314982adc5d81",
        "signals after a retry": "9d837d8b5d2db3af",
        "idempotency keys": "4ffd21f715299427",
        "derived names": "bb060281694f617a",
        "file names": "6204630a618679a9",
        "log files": "90b60f1ccb81d47f",
        "snapshot files": "6edaa2d697affdde",
        "backup files": "d5c1b06c441fdab6",
        "outbox and island files": "cf60af0c629826bc",
        "history rows": "e9ab71be179cb10d",
        "large values": "32eedf7268e78ed9",
        "peer frames": "53c3afcdb023df9c",
        "names in requests": "cd41637a6b832344",
        "names of records": "e2b60f5bd99359ae",
        "stored hashes": "52fb2e0742995fe8",
        "shard routing": "d2925f17c14af3f0",
        "schedules": "5776a41a02aaeaee",
        "rollouts and retry delays": "9d3ac7b658b53ba4",
    },
}
"""The digest of each sample, by runtime version."""

TASK = TaskId("01HF7YAT000000000000000000")


def find_changes() -> list[str]:
    """Describe the samples that this installation stores differently."""
    changes = []
    for runtime, expected in DIGESTS.items():
        found = compute_digests(runtime)
        differing = [_describe(name, digest) for name, digest in found.items() if digest != expected.get(name)]
        if differing:
            changes.append(f"these samples of runtime version {runtime} have changed: {', '.join(differing)}")
    return changes


def _describe(name: str, digest_or_error: str) -> str:
    return name if digest_or_error.isalnum() else f"{name} ({digest_or_error})"


def list_sources(runtime: int) -> dict[str, Callable[[], Any]]:
    """Return a function for each sample, which returns what the sample stores."""
    registry = HandlerRegistry([*ready_made_workflows(), *HANDLERS, *orderings.HANDLERS])
    workflows = list_samples() | orderings.list_samples()
    return {
        **{name: partial(_record, registry, runtime, sample) for name, sample in workflows.items()},
        "idempotency keys": _list_request_digests,
        "derived names": _list_derived_names,
        **formats.SAMPLES,
        **derivations.SAMPLES,
    }


def compute_digests(runtime: int) -> dict[str, str]:
    return {name: compute_sample_digest(source) for name, source in list_sources(runtime).items()}


def compute_sample_digest(source: Callable[[], Any]) -> str:
    """Return the digest of a sample, or the reason why it has none. Raises MemoryError."""
    try:
        transcript = contextvars.Context().run(source)
    except MemoryError:
        raise  # This says nothing about the installation.
    except Exception as error:  # noqa: BLE001 - a faulty build can raise anything
        return repr(error)
    return blake2b(msgspec.json.encode(transcript), digest_size=8).hexdigest()


def _record(registry: HandlerRegistry, runtime: int, sample: Sample) -> list[Any]:
    request = normalize_request(sample.request)
    recorder = Recorder(registry, runtime, TASK, request["handler"], encode_json(request.get("args", {})))
    recorder.messages.extend(sample.messages)
    recorder.bursts.extend(sample.bursts)
    recorder.precede_start(sample.early)
    recorder.may_cache = sample.may_cache
    recorder.run()
    return recorder.transcript


def _list_request_digests() -> list[bytes]:
    """If these changed, the repetition of a submission would be rejected as another use of its key."""
    configured = echo.options(key="a", unique_key="b", priority=2, delay=1.5, timeout=60, labels={"z": "1", "a": "2"})
    requests = [echo.request(), configured.request({"z": 1.0, "a": NUMBERS}, unit="é")]
    bodies = [encode_json(normalize_request(request)) for request in requests]
    return [compute_digest(decode(body, TaskRequest), 0, 0) for body in bodies]


def _list_derived_names() -> list[Any]:
    """If these changed, a schedule or a staged task would exist twice, or a large argument would differ from itself."""
    large = pack([bytes(1_000_000), "text " * 200_000], partial(MemoryFiles().write, "default"), is_arguments=True)
    schedules = [derive_schedule_name(handler) for handler in ("shop.report", "shop:daily/" + "report" * 20)]
    return [large, schedules, ulid.derive(TASK, 1, b"sample")]
