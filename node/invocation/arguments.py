"""Convert an attempt's JSON arguments to the handler's types, and the handler's return value to JSON.

Arguments are *recorded* if a workflow has converted them for a call or a restart, so that their validators have
accepted them once. A `$result` reference in the arguments stands for the result of a dependency, or for a part of it.

Invariants:
- An invalid value is returned as a `TaskError`, which fails the attempt. Only reading or writing a blob can raise.
- Arguments that a workflow has recorded are never invalid. If they cannot be restored, the task is held.
- Arguments without `$result` references are not searched for them.
"""

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from quorate.conversion.blobs import INLINE_BYTES, JOURNALED_INLINE_BYTES, find_blobs, holds_bytes, value_size
from quorate.conversion.codec import Codec, list_parts, was_validated
from quorate.conversion.converter import Argument, join_arguments, split_arguments
from quorate.conversion.plain import ConversionError, convert_named, encode_json, exact_types, has_marker
from quorate.conversion.references import is_reference, may_have_references
from quorate.conversion.restoration import restoring
from quorate.conversion.untyped import encode_or_keep, encode_untyped, untag_container
from quorate.node.handlers.context import Context
from quorate.node.handlers.values import NoRoomError, ValueLostError, ValueStore
from quorate.node.invocation.errors import sanitize
from quorate.scheduling.model.declaration import digest_types
from quorate.scheduling.model.handler import Arguments, BadArguments, Handler
from quorate.scheduling.model.journal import Hold, Suspend, WorkflowStatus
from quorate.scheduling.model.task import Attempt, TaskError
from quorate.scheduling.policy.graph import (
    MissingResult,
    NestingTooDeepError,
    ResultReference,
    fill_results,
)
from quorate.scheduling.workflows.divergence import DivergenceError

RESULT_MARKER = b"$result"
"""Bytes that show whether JSON arguments may contain a `$result` reference or an escaped key.

Arguments are re-encoded at submission, so JSON escape sequences cannot hide a reference from this search.
"""
MESSAGE_MAX = 1_000
REPEATED_MAX_BYTES = 4 * 1024 * 1024
"""Limit on the copies of results that repeated references create. One request could otherwise fill the memory."""

HandlerFinder = Callable[[str, str], Handler | None]
ArgumentReader = Callable[[Argument, bool], Any]
"""Converts an argument. The flag says whether a workflow has recorded it."""


def prepare_arguments(
    handler: Handler, context: Context, read: ArgumentReader | None = None, values: ValueStore | None = None
) -> TaskError | Suspend | None:
    """Set the context's handler, and the arguments with which to call it.

    `read` replaces the default conversion of each argument, and `values` the store from which large values are loaded.

    Returns:
        None if the handler can be called, an error if the attempt fails, or a `Suspend` that holds the task. A workflow
        or its child is held instead of failed if its arguments no longer match the code or a large one is unavailable,
        because another deploy or the return of that value can make them usable again.

    Raises:
        ValueLostError: A large value is unavailable, and the task is not held for that.
    """
    context.definition = handler
    # `needs_replay` means that the task has made progress as a workflow. If a deploy has since made it a plain task,
    # the handler would repeat that work. A step (which has an `origin`) and an `on_failure` handler (whose `phase` is
    # not "main") are exempt, because neither is meant to be a workflow.
    if context.assignment.needs_replay and not handler.is_workflow and not context.origin and context.phase == "main":
        problem = f"{handler.name} started as a workflow, but is now a plain task; restore @quorate.workflow"
        # When a workflow that has run before reports this error type, the cluster stalls it instead of failing it.
        return _make_error("UnknownHandler", problem)
    attempt = context.assignment
    values = values or context.open_values()
    try:
        context.args = _decode_arguments(attempt, handler, values, context.find_handler, read)
    except ValueLostError as error:
        context.give_up_if_lost()  # If an expired lease may be the cause, this gives the attempt a stop reason.
        # Only a workflow, or a task that a workflow has called, is held until the value is available again. No other
        # task has recorded arguments or a `types_digest`.
        belongs_to_workflow = handler.is_workflow or attempt.has_recorded_arguments or attempt.types_digest
        if not belongs_to_workflow or isinstance(error, NoRoomError) or context.find_stop_reason():
            raise  # The caller fails a plain task, and returns a stopped attempt or one without disk space.
        return stall("value_lost", f"the arguments are unavailable: {error}")
    except DivergenceError as error:
        # An inline step, which has an `origin`, got its arguments from the running code, so no deploy is the cause.
        return _make_error("BadArguments", str(error)) if context.origin else stall("diverged", str(error))
    except MissingResult as error:
        return _make_error("MissingResult", str(error))
    except (NestingTooDeepError, msgspec.DecodeError, RecursionError) as error:
        return _make_error("BadArguments", str(error))
    except ConversionError as error:
        problem = str(error) if isinstance(error, BadArguments) else f"{handler.name}: argument {error}"
        # The digest describes the handler's types at the submission. If they differ here, a deploy may be at fault.
        if attempt.types_digest and attempt.types_digest != digest_types(handler):
            return stall("diverged", f"the types have changed since the workflow was submitted: {problem}")
        return _make_error("BadArguments", problem)
    # Conversion runs user code, such as the `__hash__` method of a key.
    except Exception as error:  # noqa: BLE001
        return _make_error("BadArguments", f"{handler.name}: converting the arguments raised {error!r}")
    return None


def stall(hold: Hold, reason: str) -> Suspend:
    """Return the outcome that holds a task. With one of the `RETRIED_HOLDS`, it is first tried again for a time."""
    return Suspend(WorkflowStatus(0), None, sanitize(reason, MESSAGE_MAX)[:MESSAGE_MAX], hold)


def restore_value(
    codec: Codec, data: Any, subject: str, *, is_exact: bool = True, validated: set[bytes] | None = None
) -> tuple[Any, bool]:
    """Convert JSON data that validators have accepted before, so that they cannot reject it now.

    The validators still run, but their objections are ignored. With `is_exact`, their changes are undone too.
    `validated` collects digests of the accepted values, so that a workflow can later pass them on or return them
    without a new validation. `subject` names the data in an error message.

    Returns:
        The value, and whether a field that the data lacks has received its default.

    Raises:
        DivergenceError: The current type cannot hold the same value.
    """
    if type(data) in codec.unchanged:  # Such data is its own value, and needs no check.
        return data, False
    try:
        with restoring(is_exact=is_exact, validated=validated) as restoration:
            return convert_named("", codec.decode, data), restoration.has_new_fields
    # Conversion runs user code, such as the `__hash__` method of a key.
    except Exception as error:  # noqa: BLE001
        problem = str(error) if isinstance(error, ConversionError) else repr(error)
        raise DivergenceError(f"the code can no longer convert {subject}: {problem}") from None


def _read_argument(argument: Argument, is_recorded: bool) -> Any:
    if is_recorded:
        return restore_value(argument.codec, argument.value, f"the argument `{argument.name}`")[0]
    return convert_named(argument.name, argument.codec.decode, argument.value)


def _convert_arguments(attempt: Attempt, handler: Handler, arguments: Any, read: ArgumentReader | None) -> None:
    """Replace JSON arguments in place with values of the annotated types.

    Arguments that a workflow has recorded were valid once, so validators cannot reject them. If they no longer match
    the handler, the code has changed, and this raises `DivergenceError`. `read`, if given, replaces `_read_argument`.
    It receives each argument, and whether that argument was validated before.
    """
    converter = handler.converter
    is_recorded = attempt.has_recorded_arguments
    try:
        handler.check_arguments(arguments)
    except BadArguments as error:
        if is_recorded:
            raise DivergenceError(f"the code no longer accepts the recorded arguments of {error}") from None
        raise
    if read is None and not is_recorded:
        converter.decode_arguments(arguments)
        return
    # An argument that refers to another task's result was recorded without that value, so it is validated as new. The
    # references in `arguments` have already been replaced, so only the stored JSON shows which arguments had one.
    stored = msgspec.json.decode(attempt.args) if is_recorded and RESULT_MARKER in attempt.args else []
    with_references = {each.name for each in converter.locate_arguments(stored) if may_have_references(each.value)}
    read_argument = read or _read_argument
    for argument in converter.locate_arguments(arguments):
        is_validated = is_recorded and argument.name not in with_references
        argument.container[argument.key] = read_argument(argument, is_validated)


def _decode_arguments(
    attempt: Attempt,
    handler: Handler,
    values: ValueStore,
    find_handler: HandlerFinder | None,
    read: ArgumentReader | None,
) -> Arguments:
    """Load the arguments, replace their `$result` references, and convert them to the handler's types.

    A result is inserted as tagged JSON, which names types such as `Decimal`, so that even a parameter without an
    annotation receives that type. No tag describes a class such as a dataclass or a named tuple. If a result has one,
    the references are filled a second time with the objects themselves, and `restore_results` puts those into the
    arguments that no annotation has converted.

    `find_handler` looks up the handler that has produced a result, whose return annotation gives the result's type.
    `read`, if given, replaces the default conversion of each argument.
    """
    converter = handler.converter
    references = None
    decode = converter.parse
    if has_marker(attempt.args, RESULT_MARKER):
        # A large result is loaded only if the arguments name its task, because it is costly and may even be lost.
        results = attempt.results.items()
        used = {task: result for task, result in results if not find_blobs(result) or task.encode() in attempt.args}
        attempt = msgspec.structs.replace(attempt, results=used)
        typed = _decode_results(attempt, values, find_handler) if find_handler else {}
        references = _References(attempt, typed, partial(values.load, decode=decode))
        with exact_types():
            arguments = references.fill(encode_untyped)
    else:
        arguments = values.load(attempt.args, decode) if attempt.args else {}
    if not isinstance(arguments, dict | list):
        raise BadArguments(f"args: expected a JSON object or array, got {type(arguments).__name__}")
    _convert_arguments(attempt, handler, arguments, read)
    # A result whose type no tag describes is still in its JSON form. Built-in handlers are meant to work with that.
    if references and references.needs_annotations and not handler.name.startswith("builtin."):
        # `restore_results` needs the JSON data from before the conversion, which has changed `arguments` in place, so
        # the arguments and results are decoded again.
        references = _References(attempt, references.typed, values.load)
        with exact_types():
            with_objects = references.fill(encode_or_keep)
            if type(with_objects) is type(arguments):  # `restore_results` walks both by the same keys or positions.
                converter.restore_results(arguments, references.fill(encode_untyped), with_objects)
    return arguments


def _decode_results(attempt: Attempt, values: ValueStore, find_handler: HandlerFinder) -> dict[str, Any]:
    """Return those results of dependencies whose annotations this worker knows, as values of the annotated types."""
    typed: dict[str, Any] = {}
    for task, (name, version) in attempt.producers.items():
        if task in attempt.results and (producer := find_handler(name, version)) is not None:
            # The result may not fit the annotation, because another version of the producer's code may have returned
            # it. Such a result is left out, so that it is used in its stored JSON form.
            with contextlib.suppress(ConversionError):
                typed[task] = producer.converter.decode_result(values.load(attempt.results[task]))
    return typed


class _References:
    """Replaces the references in an attempt's arguments with results. `typed` has those whose types are known."""

    def __init__(self, attempt: Attempt, typed: dict[str, Any], decode: Callable[[bytes], Any]) -> None:
        self.needs_annotations = False
        """Whether `fill` has left a result in its JSON form, because it could not represent the typed value."""
        self.typed = typed
        """The results as values of their annotated types, by task ID. It lacks those whose types are unknown here."""
        self._attempt = attempt
        self._decode = decode
        self._results = {str(task): decode(result) for task, result in attempt.results.items()}
        """Every result as JSON data, by task ID."""
        self._parts: dict[tuple[str, ...], dict[str, Any]] = {}
        """The fields or items of each part of a result that a reference has passed through, by its path."""

    def fill(self, encode: Callable[[Any], Any]) -> Any:
        """Return the arguments with each typed result as `encode` returns it, and the others as they are stored.

        `encode` raises `ConversionError` for a value that it cannot represent. That result then stays in its stored
        form, and `needs_annotations` is set. If many references repeat the same results, and the copies exceed
        `REPEATED_MAX_BYTES`, this method raises `BadArguments`.
        """
        # The budget is one copy of each result plus `REPEATED_MAX_BYTES` for further copies. The term for a result is
        # its size plus a margin of `value_size - len`. The margin is 0 for an inline result. For a blob, `len` measures
        # only a short reference, so the margin is about the blob's size, and allows for bytes that grow as JSON.
        results = self._attempt.results.values()
        left_bytes = REPEATED_MAX_BYTES + sum([2 * value_size(each) - len(each) for each in results])

        def convert(reference: ResultReference, data: Any) -> Any:
            """Return what replaces one reference, and subtract the size of `data` from `left_bytes`.

            `data` is the stored form of the referenced result. If this worker knows the result's type, return the typed
            value as `encode` represents it. Otherwise, or if `encode` cannot represent it, return `data`.
            """
            nonlocal left_bytes
            # Large `bytes` are kept raw in `data["value"]`, so they can be measured without encoding them.
            left_bytes -= len(data["value"] if holds_bytes(data) else encode_json(data))
            if left_bytes < 0:
                raise BadArguments(
                    f"the arguments repeat more than {REPEATED_MAX_BYTES:,} bytes of results; pass each handle once"
                )
            try:
                typed_value = self._look_up(reference)
                return data if typed_value is None else encode(typed_value)
            except ConversionError:
                self.needs_annotations = True
                return data

        value = self._decode(self._attempt.args)
        filled = fill_results(value, self._results, convert)
        # If one reference stands for all arguments, its tagged tuple or dictionary must become a plain list or object.
        return untag_container(filled) if is_reference(value) else filled

    def _look_up(self, reference: ResultReference) -> Any:
        """Return the typed value that a reference stands for, or None if it is not known.

        A path such as `items.0.price` is followed through the fields and items of the typed result. The caller treats a
        part that is really None like an unknown one, and uses its stored form.
        """
        value = self.typed.get(reference.name)
        steps = reference.path.split(".") if reference.path else []
        for depth, step in enumerate(steps):
            place = (reference.name, *steps[:depth])
            if place not in self._parts:
                self._parts[place] = {str(key): part for key, part in (list_parts(value) or {}).items()}
            value = self._parts[place].get(step)
            if value is None:
                break
        return value


def encode_result(value: object, handler: Handler, context: Context) -> bytes | TaskError:
    """Return the stored form of the handler's return value, or an error if it is not serializable or too large."""
    max_bytes = context.settings.limits.result_bytes
    # The result of a step or of a child task is copied into its workflow's journal, which has its own inline limit.
    may_be_journaled = context.origin is not None or context.parent is not None
    inline_bytes = JOURNALED_INLINE_BYTES if may_be_journaled else INLINE_BYTES
    try:
        data = _convert_result(value, handler, context)
        result, size = context.open_values().dump(data, max_bytes, inline_bytes=inline_bytes)
    except OSError:
        raise  # Writing a blob has failed, which is no fault of the value.
    # Encoding a user-defined value can raise anything.
    except Exception as error:  # noqa: BLE001
        problem = f"{handler.name} returned a {type(value).__name__} that cannot be stored as JSON: {error}"
        return _make_error("ResultNotSerializable", problem)
    if size > max_bytes:
        problem = f"the result of {handler.name} is too large: got {size:,} bytes, expected at most {max_bytes:,}"
        return TaskError("ResultTooLarge", f"{problem}; return less data or raise `limits.result_bytes`")
    return result


def _convert_result(value: object, handler: Handler, context: Context) -> Any:
    """Return the JSON form of a result, which the validators of the return annotation check.

    A workflow, or a task that a workflow has called, may return a value that it has received. The same validators may
    have accepted that value then and reject it now, for example if they require a date in the future. Such a value is
    encoded nevertheless. Any other rejected value raises `ConversionError`.
    """
    converter = handler.converter
    # A task has recorded arguments if a workflow has called it.
    in_workflow = handler.is_workflow or context.assignment.has_recorded_arguments
    try:
        # With `trusts_records`, an object such as a model is not rejected by its own validators, which have already run
        # when it was created. The `except` block handles the other values, such as a date with a validator in its type.
        return converter.encode_result(value, trusts_records=in_workflow)
    except ConversionError:
        if not in_workflow or not was_validated(converter.codecs.result, value, _list_validated(handler, context)):
            raise
    with restoring():  # The value was accepted before, so it is encoded in the mode for stored values.
        return converter.encode_result(value)


def _list_validated(handler: Handler, context: Context) -> set[bytes]:
    """Return the digests of the values that validators have already accepted, and must not reject in the result.

    A workflow has collected the digests while it converted its recorded values. For any other task, the accepted values
    are its recorded arguments. Encoding those again adds their digests to `restoration.validated` as a side effect.
    """
    if handler.is_workflow and context.workflow is not None:
        return context.workflow.validated
    with restoring() as restoration:
        for argument in handler.converter.locate_arguments(join_arguments(*split_arguments(context.args))):
            with contextlib.suppress(ConversionError):
                argument.codec.encode(argument.value, references=True)
    return restoration.validated


def _make_error(kind: str, message: str) -> TaskError:
    return TaskError(kind, sanitize(message, MESSAGE_MAX))
