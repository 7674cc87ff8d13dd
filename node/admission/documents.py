"""Decodes and validates large JSON values, in a separate process if they are very large.

The JSON decoder holds the interpreter lock, so a thread would still delay the peer's heartbeats. A separate process
also limits the memory that a value can use, and returns that memory to the system.

Invariant: a job runs no application code and takes a limited number of steps.
"""

import contextlib
import re
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Final

import msgspec

from quorate.consensus.protocol.ports import BlobFiles
from quorate.conversion.blobs import BLOB_PATTERN, BlobId, find_blobs, identify, namespace_of, unpack
from quorate.conversion.plain import ConversionError, decode_exact, encode_json, has_marker
from quorate.conversion.schema import Budget
from quorate.conversion.untyped import TAG_BYTES
from quorate.conversion.uploads import PendingBlobs, find_documents
from quorate.node.admission.depth import check_depth, encode_within_depth
from quorate.node.admission.errors import ProblemError, invalid_field, too_large
from quorate.node.admission.ready_made import check_ready_made
from quorate.node.admission.tasks import check_argument_tags
from quorate.node.disk.blobs import BlobDirectory
from quorate.node.system.host import child_environment
from quorate.scheduling.model.declaration import Signature, find_mismatch
from quorate.scheduling.model.signals import SignalType, find_signal_mismatch

CHECK_STEPS: Final = 2_000_000
"""Limit for the type checks of one value, which covers a million items. Workers check the remaining values."""
MEMORY_BYTES: Final = 2 * 1024**3
"""Limit on the address space of the decoder process."""
ENVELOPE_LEVELS: Final = 5
"""The levels of a request that can enclose a value, as in `tasks[0].partition.compensate.args`."""


def check_signatures(
    handler: str, signatures: Iterable[Signature | None], args: Sequence[Any] | Mapping[str, Any], budget: Budget
) -> tuple[str, str] | None:
    """Check that one of a handler's signatures accepts the arguments. If none does, return the field and a message."""
    first: tuple[str, str] | None = None
    rejected: list[Signature] = []
    for signature in signatures:
        if signature in rejected:
            continue  # Most peers declare the same signature, and checking it again could use up the budget.
        if signature is None or (found := find_mismatch(signature, args, budget)) is None:
            return None
        rejected.append(signature)
        separator = "" if found.path[:1] in ("", "[") else "."
        first = first or (separator + found.path, f"{handler}: {found.problem}")
    return first


def check_signal_value(types: Sequence[SignalType], data: Any, budget: Budget, field: str) -> None:
    """Raise `ProblemError` if there are types, and all of them reject the value of a signal."""
    mismatch = find_signal_mismatch(types, data, budget)
    if mismatch is not None:
        raise invalid_field(field + mismatch.path, mismatch.problem)


class StoredValue(msgspec.Struct):
    """The arguments in a request's `field`. A signal has no handler, but may have types."""

    field: str
    stored: bytes
    handler: str = ""
    signal_types: list[SignalType] = []


class JobResult(msgspec.Struct):
    """The output of a job and the blobs that it has written, or the status, kind, detail and field of its problem."""

    output: bytes = b""
    written: list[BlobId] = []
    problem: tuple[int, str, str, str] | None = None

    def unwrap(self) -> bytes:
        if self.problem is None:
            return self.output
        raise ProblemError(*self.problem[:3], field=self.problem[3])


class CheckJob(msgspec.Struct, tag=True):
    """Checks a value that refers to documents, as admission checks inline values."""

    value: StoredValue
    signatures: list[Signature | None]

    def run(self, files: BlobFiles) -> JobResult:
        field, stored, handler, signal_types = msgspec.structs.astuple(self.value)
        documents = {blob: files.read(blob) for blob in set(find_documents(stored))}
        try:
            data = unpack(stored, lambda blob: documents.get(blob, b""))
        except ConversionError as error:
            raise invalid_field(field, str(error)) from None
        if handler and not isinstance(data, dict | list):
            raise invalid_field(field, "expected a JSON object or array")
        encoded = encode_within_depth(data, field)
        # Only the compact form is certain to show a tag, because a document can contain escapes and spaces.
        if has_marker(encoded, TAG_BYTES):
            if find_blobs(encoded):
                raise invalid_field(field, "an uploaded document cannot contain a reference to another upload")
            check_argument_tags(*((data, field) if handler else ({field: data}, "")))
        budget = Budget(CHECK_STEPS)
        check_signal_value(signal_types, data, budget, field)
        check_ready_made(handler, data, budget, field)
        if mismatch := check_signatures(handler, self.signatures, data, budget):
            raise invalid_field(field + mismatch[0], mismatch[1])
        return JobResult()


class ShrinkJob(msgspec.Struct, tag=True):
    """Returns a request body in which references replace the large arguments, or the large value of a signal.

    Attributes:
        body: The file that holds the body.
        namespace: The namespace of the blobs, or "" if each task names its own.
        allowed: The namespaces in which the caller may submit tasks, or None for all.
        limit_bytes: Maximum size of the resulting body.
    """

    body: BlobId
    namespace: str
    allowed: frozenset[str] | None
    limit_bytes: int

    def run(self, files: BlobFiles) -> JobResult:
        request = self._read_request(files)
        pending = PendingBlobs()
        tasks = request.get("tasks", [request]) if isinstance(request, dict) else None
        for task in tasks if isinstance(tasks, list) else ():
            if isinstance(task, dict):
                task.update(pending.pack_request(task, self._find_namespace(task)))
        body = encode_json(request)
        if len(body) > self.limit_bytes:
            detail = f"without its large arguments, the body is larger than {self.limit_bytes:,} bytes"
            raise too_large("", f"{detail}; send fewer tasks at once, or a stream (application/x-ndjson)")
        for blob, content in pending.items():
            files.write(namespace_of(blob), content)
        return JobResult(body, list(pending))

    def _read_request(self, files: BlobFiles) -> Any:
        body = files.read(self.body)
        try:
            request = decode_exact(body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ProblemError(400, "bad_request", f"the body is not JSON: {error}") from None
        check_depth(body, "args", ENVELOPE_LEVELS)  # Admission applies the exact limit.
        return request

    def _find_namespace(self, task: Mapping[str, Any]) -> str:
        namespace = self.namespace or task.get("namespace", "default")
        if not isinstance(namespace, str) or not re.fullmatch(BLOB_PATTERN, identify(namespace, b"0")):
            raise invalid_field("namespace", f"{namespace!r:.100} is not a valid namespace name")
        if self.allowed is not None and namespace not in self.allowed:
            detail = f"the principal may not submit in namespace {namespace!r}"
            raise ProblemError(403, "forbidden", detail, field="namespace")
        return namespace


Job = CheckJob | ShrinkJob


def run_job(job: Job, files: BlobFiles) -> JobResult:
    try:
        return job.run(files)
    except ProblemError as problem:
        return JobResult(problem=(problem.status, problem.kind, problem.detail, problem.field))
    except RecursionError:
        return JobResult(problem=(400, "bad_field", "the value is nested too deeply", "args"))
    except MemoryError:
        detail = f"decoding the value needs more than {MEMORY_BYTES:,} bytes of memory; pass it as bytes or split it"
        return JobResult(problem=(413, "too_large", detail, "args"))
    except OSError as error:
        return JobResult(problem=(503, "disk_full", f"this peer cannot store a large value: {error.strerror}", ""))


class DecoderProcess:
    """Runs jobs in a child process, which starts on demand. Its methods block, and only one thread may call them."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None

    def run(self, job: Job, files: BlobDirectory) -> JobResult:
        """Run a job on the blobs of a peer. Raise `OSError` if the process fails."""
        command = [sys.executable, "-P", "-m", __name__, str(files.path), str(files.floor_bytes)]
        process = self._process = self._process or subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=child_environment(), start_new_session=True
        )
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            _send(process.stdin, job)
            return msgspec.json.decode(process.stdout.readline(), type=JobResult)
        except (OSError, msgspec.DecodeError):
            self.stop()
            raise ChildProcessError("the decoder process has stopped, possibly for lack of memory") from None

    def stop(self) -> None:
        process = self._process
        self._process = None
        if process is not None:
            with contextlib.suppress(OSError), process:
                process.kill()


def _send(stream: IO[bytes], message: Job | JobResult) -> None:
    stream.write(encode_json(message) + b"\n")
    stream.flush()


def _serve(files: BlobDirectory) -> None:
    """Run jobs until the peer closes standard input."""
    with contextlib.suppress(ImportError, ValueError):  # Not every system supports this limit.
        import resource

        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
    for line in sys.stdin.buffer:
        _send(sys.stdout.buffer, run_job(msgspec.json.decode(line, type=Job), files))


if __name__ == "__main__":
    _serve(BlobDirectory(Path(sys.argv[1]), int(sys.argv[2])))
