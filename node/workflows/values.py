"""Convert the arguments, results and signals of a workflow, so that its body sees the same values in every replay.

The first conversion of a value applies its validators and fills in its defaults. If the data does not determine the
outcome, the journal records the converted form. Every later conversion restores the value from that form.

Invariants:
- A value that the current types cannot restore raises `DivergenceError`, which never reaches the body.
- A value keeps the types of its parts, although other annotations may accept the same JSON data.
- A field that a deploy adds receives its default once. A rollback returns to the form that the older code saw.
"""

import contextlib
import logging
import sys
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.conversion.blobs import JOURNALED_INLINE_BYTES
from quorate.conversion.codec import Codec, find_change, has_record, was_validated
from quorate.conversion.converter import Argument, Converter, join_arguments, split_arguments
from quorate.conversion.plain import SCALARS, ConversionError, convert_named, encode_json, exact_types
from quorate.conversion.restoration import normalize, restoring
from quorate.conversion.untyped import TAG_BYTES, AnyCodec
from quorate.conversion.value_types import ValueTypes
from quorate.node.handlers.values import NoRoomError, ValueStore
from quorate.node.invocation.arguments import restore_value
from quorate.node.workflows.encodings import RecordedEncodings
from quorate.scheduling.model.handler import Arguments, SignalDefinition
from quorate.scheduling.model.journal import REPLY_MAX_BYTES, TEXT_MAX, Observed
from quorate.scheduling.workflows.arguments import CallArguments
from quorate.scheduling.workflows.calls import Call, describe_call
from quorate.scheduling.workflows.divergence import DivergenceError
from quorate.scheduling.workflows.replay import Replay

Parser = Callable[[bytes], Any]

_UNTYPED = AnyCodec(lambda: False)

log = logging.getLogger("quorate.workflow")


class RecordedValues:
    """The values of one attempt. The methods raise `ValueLostError` if they need a blob that no peer has."""

    def __init__(self, replay: Replay, store: ValueStore) -> None:
        self.validated: set[bytes] = set()
        """The digests of the values that the workflow has received through validators. See `Restoration`."""
        self._replay = replay
        self._observations = replay.observations
        self._store = store
        self.encodings = RecordedEncodings(replay.observations, store, self._attach)

    def read_argument(self, converter: Converter, argument: Argument, is_accepted: bool) -> Any:
        """Convert an argument of the workflow. Only its first conversion may raise `ConversionError`.

        Only that conversion lets the validators reject or change the value, and every later one is a restoration. The
        first conversion has already happened if the function has run, if the journal has a record of the argument, or
        if `is_accepted` says that a workflow has converted the argument for a call or a restart.
        """
        source = Observed("argument", argument.name[:TEXT_MAX])
        was_read = self._observations.has_progress
        if is_accepted or was_read or self._find(source):
            subject = f"the argument `{argument.name}`"
            return self._restore(
                source, argument.codec, lambda: argument.value, converter.parse, subject, was_read=was_read
            )
        value, observed = self._accept(source, argument.codec, argument.value, argument.name)
        # `source` only names the argument. `observed` also has the converted form if the data alone does not determine
        # the value. A replay needs a record only for that form, or to keep a validator from deciding differently.
        if observed != source or converter.traits.has_validators:
            self._observations.record(observed)
        self._record_types(source, value)
        return value

    def add_defaults(self, converter: Converter, arguments: Arguments) -> Arguments:
        """Pass the original default for each omitted parameter whose default has changed since the workflow started.

        To detect such a change, the first run records the defaults of the omitted parameters.
        """
        positional, keywords = split_arguments(arguments)
        positional_names = [name for name, _ in converter.codecs.positional[: len(positional)]]
        given = {*keywords, *positional_names}
        named = converter.codecs.named
        current = {name: data for name, data in converter.defaults.items() if name in named and name not in given}
        if not current:
            return arguments
        source = Observed("defaults", "")
        recorded: dict[str, Any] = {}
        if records := self._find(source):
            recorded = self._store.load(records[-1].value or b"{}", converter.parse)
        if current.keys() - recorded.keys():  # This is the first run, or a deploy has added a parameter.
            self._observations.record(self._attach(source, current | recorded))
        restored = {}
        for name, data in current.items():
            if name in recorded and normalize(recorded[name]) != normalize(data):
                restored[name], _ = restore_value(named[name], recorded[name], f"the default of `{name}`")
        return join_arguments(positional, {**keywords, **restored}) if restored else arguments

    def read_result(self, call: Call, converter: Converter | None, *, is_replaying: bool = False) -> Any:
        """Convert the result of a call that has succeeded. The worker that produced it has already validated it.

        `converter` is None for a call by name. `is_replaying` says that an earlier attempt has reached this place in
        the journal. That attempt may have run older code, which need not have read the result.
        """
        assert call.outcome is not None
        stored = call.outcome.result or b""
        source = Observed("result", call.id, namespace=call.outcome.namespace)
        subject = f"the result of {describe_call(call.record)}"
        codec = _UNTYPED if converter is None else converter.codecs.result
        if call.record.has_typed_result and isinstance(codec, AnyCodec):
            # A deploy has removed the return annotation, so "1.50" would no longer become a `Decimal`, nor an object a
            # dataclass. None, numbers, booleans and empty collections are assumed to be their own values, as is the
            # None of `Order | None` or the [] of `list[Order]`.
            data = self._store.load(stored)
            may_need_annotation = type(data) in (str, list, dict) and data not in ([], {})
            # A result with type tags is safe. It comes from the new code, and the tags replace the annotation.
            if may_need_annotation and TAG_BYTES not in encode_json(data):
                raise DivergenceError(f"the code can no longer convert {subject}: its annotation has been removed")
        # With `was_read`, `_restore` takes a lack of recorded types to mean that the body saw plain JSON. For a typed
        # result, that would report a false divergence if a deploy adds the first read of a `Decimal`, for example.
        was_read = is_replaying and not call.record.has_typed_result
        return self._restore(
            source, codec, lambda: self._store.load(stored), msgspec.json.decode, subject, was_read=was_read
        )

    def find_signal(self, signal: SignalDefinition, load_backlog: Callable[[str], None]) -> list[Any]:
        """Return a list with the next value of a signal, or an empty one, because None is a valid value.

        The value stays unread. The values before it that do not convert are recorded as skipped and removed, and
        `load_backlog` fetches the next one in case it is not in the journal yet.
        """
        replay = self._replay
        while (position := replay.messages.peek(signal.name)) is not None:
            stored = replay.messages.signal_at(position).value
            if position not in self._observations.skipped_signals:
                # The first conversion of a value always records an observation. Without one, no attempt has read this
                # value, which is a divergence if an earlier attempt has already run past this place.
                if not self._observations.find("signal", str(position)):
                    replay.check_first_read(signal.name)
                try:
                    return [self.read_signal(signal, position, stored)]
                except (ConversionError, msgspec.DecodeError, RecursionError) as error:
                    problem = str(error).encode(errors="replace").decode()  # The journal cannot store a lone surrogate.
                    self._observations.skip_signal(position, problem)
                    log.warning("Skipped a value of the signal %s: %s", signal.name, problem)
            replay.messages.take(signal.name)  # The value is skipped.
            load_backlog(signal.name)
        return []

    def read_signal(self, signal: SignalDefinition, position: int, stored: bytes) -> Any:
        """Convert the value of a signal, or restore it if the journal shows that an attempt has read it.

        The first conversion records that read, or raises `ConversionError`.
        """
        source = Observed("signal", str(position))
        parse = signal.converter.parse
        codec = signal.converter.codecs.named["value"]
        if self._find(source):
            subject = f"the value of the signal {signal.name} (entry {position})"
            return self._restore(source, codec, lambda: self._store.load(stored, parse), parse, subject, was_read=True)
        value, observed = self._accept(source, codec, self._store.load(stored, parse), "value")
        # The types are recorded first. The two records may go into different writes, and if a crash left only the
        # record of the read, a replay would conclude that the value was plain JSON.
        self._record_types(source, value)
        self._observations.record(observed)
        return value

    def store_reply(self, position: int, data: Any) -> tuple[bytes, int]:
        """Return the stored form and the size of the reply to the update at a position of the journal.

        The large parts of a new reply are written to blob files, up to `REPLY_MAX_BYTES`. The caller must reject a
        larger reply.
        """
        # No files are written for a value above the limit. A limit of 0 thus skips those of an already recorded reply.
        max_bytes = REPLY_MAX_BYTES if self._replay.messages.find_recorded_reply(position) is None else 0
        return self._dump(data, max_bytes)

    def _dump(self, data: Any, max_bytes: int) -> tuple[bytes, int]:
        try:
            return self._store.dump(data, max_bytes, inline_bytes=JOURNALED_INLINE_BYTES)
        except OSError as error:
            raise NoRoomError(f"cannot store a large value: {error}") from error

    def encode_accepted(self, converter: Converter, arguments: list[Any] | dict[str, Any]) -> Any:
        """Encode arguments that a validator has just rejected, or return None if the rejection stands.

        A deploy may make a validator stricter, but a replay must not fail on values that were accepted earlier. The
        rejection is therefore ignored if the journal already has this call, or if one of these holds for each argument:

        - It contains an object, such as a model, whose validators ran when the object was created.
        - The workflow has received it with the same annotation.
        - The validators accept it now.
        """
        with contextlib.suppress(ConversionError):
            with restoring():  # Validators cannot reject a value in this block.
                encoded = converter.encode_arguments(arguments)
            if not self._replay.recorded.has_match(converter.name, CallArguments(encoded, converter)):
                for argument in converter.locate_arguments(arguments):
                    self._validate_if_new(argument)
            return encoded
        return None

    def _validate_if_new(self, argument: Argument) -> None:
        """Raise `ConversionError` if the validators reject a value that they have not accepted before."""
        if not has_record(argument.value) and not was_validated(argument.codec, argument.value, self.validated):
            argument.codec.encode(argument.value, True)

    def encode_signal(self, signal: SignalDefinition, value: Any, target: str) -> Any:
        """Return the JSON form of a signal's value, which the body sends to the workflow `target`.

        A deploy may have made a validator stricter, so a rejected value is encoded again as a restoration, which
        validators cannot reject. That form is returned if the journal already has this signal, or if `encode_accepted`
        finds that the workflow has accepted the value before. Otherwise, the validator's error is raised.
        """
        try:
            return signal.encode(value)
        except ConversionError:
            with restoring():
                data = signal.encode(value)
            converter = signal.converter
            is_recorded = self._replay.recorded.has_match(
                signal.name, CallArguments({"to": target, "value": data}, converter)
            )
            if not is_recorded and self.encode_accepted(converter, {"value": value}) is None:
                raise
            return data

    def _find(self, source: Observed) -> Sequence[Observed]:
        return self._observations.find(source.kind, source.name)

    @exact_types()  # If a validator creates a `Counter`, a replay must not see a `dict` instead.
    def _accept(self, source: Observed, codec: Codec, data: Any, name: str) -> tuple[Any, Observed]:
        """Convert `data` for the first time. Return the value, and an observation from which `_restore` gets it again.

        `source` is an observation that only identifies the input. It is returned unchanged if the data determines the
        value. The converted form is added to it if a validator has changed the value, or if a default such as `uuid4()`
        was filled in. If that value cannot be encoded, the observation is marked as unverifiable instead.
        """
        value = convert_named(name, codec.decode, data)
        if type(data) in codec.unchanged or isinstance(codec, AnyCodec):  # No validator or default has taken part.
            return value, source
        with contextlib.suppress(DivergenceError):
            # If a restoration of the original data gives the same value, no converted form is needed. A restoration
            # undoes the validators' changes, so it can raise `DivergenceError` although the conversion has succeeded.
            restored, has_new_fields = restore_value(codec, data, name, validated=self.validated)
            if not has_new_fields and find_change(value, restored) is None:
                return value, source
        try:
            with restoring(validated=self.validated):
                form = convert_named(name, codec.encode, value, True)  # `True` is `references`, to allow handles.
        except ConversionError as error:
            # The value has no JSON form, as with a secret, so each replay must convert the original data again. That is
            # safe only if a second conversion gives the same value.
            if find_change(value, convert_named(name, codec.decode, data)) is not None:
                problem = "the value differs each time that it is converted, and a workflow cannot record it"
                raise ConversionError(f"{problem}: {error.problem}", error.path) from None
            return value, replace(source, is_verifiable=False)
        return value, self._attach(source, form)

    def _restore(
        self, source: Observed, codec: Codec, load: Callable[[], Any], parse: Parser, subject: str, *, was_read: bool
    ) -> Any:
        """Convert the latest form of a value, or an earlier one if the code has been rolled back.

        A form is a version of the value's JSON data. If the latest form lacks fields that a deploy has added, a new
        form with their defaults is recorded. The value's types are recorded too, so that later replays can check them.

        Args:
            source: Identifies the value, and stands for its original data.
            codec: Converts the data to the current type.
            load: Returns the original data.
            parse: Parses a recorded form.
            subject: Names the value in an error.
            was_read: Whether to assume that the body has seen the value as plain JSON, unless its types are recorded.
        """
        forms = list(self._find(source))
        # The original data is the oldest form of a result, and of an argument that has needed no record. Otherwise, the
        # records have every form: the original data is no fallback, because a validator may have changed the value.
        if source.kind == "result" or not forms:
            forms.insert(0, source)
        *earlier, latest = forms

        def restore(observed: Observed) -> tuple[Any, bool]:
            """Return the value of one form, and whether a field that the form lacks has received its default."""
            data = load() if observed.value is None else self._store.load(observed.value, parse)
            # `is_exact` undoes the validators' changes, which a form normally includes already. An unverifiable value,
            # such as a secret, could not be encoded. Only its original data exists, so the changes must apply again.
            value, has_new_fields = restore_value(
                codec, data, subject, is_exact=observed.is_verifiable, validated=self.validated
            )
            if was_read:
                self._check_plain(source, data, value, subject)
            self._check_types(source, value, subject, is_annotated=not isinstance(codec, AnyCodec))
            return value, has_new_fields

        try:
            value, has_new_fields = restore(latest)
        except DivergenceError:
            # After a rollback, the latest form may have a field that the code lacks, and an earlier form still fits.
            for observed in reversed(earlier):
                with contextlib.suppress(DivergenceError):
                    value, has_new_fields = restore(observed)
                    if not has_new_fields:  # A renamed field would otherwise get its default, and lose its value.
                        return value
            raise
        if has_new_fields and latest.is_verifiable:  # Otherwise, the value has no JSON form to record.
            self._record_new_fields(source, codec, value, subject)
        if not isinstance(codec, AnyCodec):  # Without an annotation, the data itself has tags for its types.
            self._record_types(source, value)
        return value

    def _record_types(self, source: Observed, value: Any) -> None:
        """Record the Python types of a value's parts, unless the value is plain JSON or they are already recorded.

        The JSON data alone does not determine the types: "1.50" may stand for a `str` or a `Decimal`. `source`
        identifies the argument, result or signal that has the value.
        """
        record = _identify_types(source)
        if type(value) in SCALARS or self._find(record):
            return
        types = ValueTypes(value)
        if not types.is_plain:
            self._observations.record(replace(record, value=encode_json(types.describe())))

    def _check_plain(self, source: Observed, data: Any, value: Any, subject: str) -> None:
        """Raise `DivergenceError` if a new annotation gives other types to data that was read as plain JSON.

        An earlier attempt has read `data`, and the current code has now converted it to `value`. `source` identifies
        the value in the journal, and `subject` names it in the error.
        """
        # A scalar is still plain JSON. If the journal has recorded the value's types, `_check_types` compares them.
        if type(value) in SCALARS or self._find(_identify_types(source)):
            return
        # Data with a `$quorate` tag names its own type, such as `Decimal`, so the earlier attempt saw that type too.
        if not ValueTypes(value).is_plain and TAG_BYTES not in encode_json(data):
            problem = "the plain JSON that the workflow saw would become another type"
            raise DivergenceError(f"the code can no longer convert {subject}: {problem}")

    def _check_types(self, source: Observed, value: Any, subject: str, *, is_annotated: bool) -> None:
        """Raise `DivergenceError` if a restored value has other types than those that were recorded for it.

        `source` identifies the value in the journal, and `subject` names it in the error. If `is_annotated` is true,
        the code declares the value's type, so a recorded tuple or set may become another type, such as a list.
        """
        for observed in self._find(_identify_types(source)):  # A plain or unread value has no such record.
            try:
                ValueTypes(value).check(msgspec.json.decode(observed.value or b"{}"), is_annotated=is_annotated)
            except ConversionError as error:
                problem = ConversionError(error.problem, error.path.removeprefix("."))
                raise DivergenceError(f"the code can no longer convert {subject}: {problem}") from None

    def _record_new_fields(self, source: Observed, codec: Codec, value: Any, subject: str) -> None:
        """Record a value with the defaults of its new fields, so that a generated default stays the same."""
        try:
            with restoring(), exact_types():
                form = convert_named("", codec.encode, value, True)  # `True` allows references in the value.
        except ConversionError as error:
            raise DivergenceError(f"the defaults of the new fields in {subject} cannot be recorded: {error}") from None
        # After a rollback, the old code needs the original data, for which `source` stands. Once an argument or signal
        # has a record, `_restore` tries only the records, so `source` must become the first one.
        if source.kind != "result" and not self._find(source):
            self._observations.record(source)
        self._observations.record(self._attach(source, form))

    def _attach(self, source: Observed, form: Any) -> Observed:
        """Return a record with JSON data as its value. Large data goes into blobs."""
        stored, _ = self._dump(form, sys.maxsize)
        return replace(source, value=stored)


def _identify_types(source: Observed) -> Observed:
    """Return an observation without data, whose kind and name identify the record of the types in a value."""
    return Observed("types", f"{source.kind} {source.name}"[:TEXT_MAX], namespace=source.namespace)
