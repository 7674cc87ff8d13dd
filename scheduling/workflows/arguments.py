"""Compare the arguments of a call with those of a recorded call, of which the journal has only a fingerprint.

A fingerprint has a digest of each argument, and lists the fields of the *records* (such as dataclasses or models) in
the arguments. Newer code may have added fields. The comparison removes the fields that are not listed, and compares the
digest of the rest. It then checks that it has removed only default values.

Invariants:
- Two calls match if and only if their arguments are equal, apart from new fields and parameters that have their default
  and apart from what `normalize` removes. If the fields cannot be told apart, the calls do not match.
- The size of a fingerprint does not depend on the size of the arguments.
"""

import functools
from collections import deque
from collections.abc import Container, Iterable
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec

from quorate.conversion.codec import Codec
from quorate.conversion.converter import POSITIONAL_KEY, Converter, split_arguments
from quorate.conversion.plain import ConversionError
from quorate.conversion.restoration import RecordTraits, normalize, remove_keys, restoring
from quorate.scheduling.model.journal import FINGERPRINT_MAX
from quorate.scheduling.model.types import TaskId

PREVIEW_BYTES: Final = 80
DIGEST_BYTES: Final = 6
NAMES_MAX_BYTES: Final = 1_024
"""If the names and digests of the arguments need more room, all of them share one digest."""
ALL: Final = "*"
"""Stands for all arguments, and for the keys of a mapping."""

_encode_sorted = msgspec.json.Encoder(order="sorted").encode


class Fingerprint(msgspec.Struct, array_like=True, omit_defaults=True):
    """`fields` and `lengths` describe the objects and arrays by the name of the argument or field that has them.

    The objects in one place can be of several classes, so `fields` has each distinct list of their keys.
    """

    digests: dict[str, str] = {}
    fields: dict[str, set[tuple[str, ...]]] = {}
    lengths: dict[str, int] = {}


_decode_fingerprint = msgspec.json.Decoder(Fingerprint).decode


class Difference(NamedTuple):
    """An argument that does not match. `value` is the beginning of its new JSON form, or "" if it is now omitted."""

    name: str
    value: str


class CallArguments:
    """The JSON arguments of a call, normalized and hashed for the comparison with a recorded fingerprint.

    `converter` describes the handler's parameters and the records in them, and selects the part of `data` that a replay
    must repeat. It is None if the caller knows only the handler's name, and all of `data` is then compared.
    """

    def __init__(self, data: list[Any] | dict[str, Any], converter: Converter | None = None) -> None:
        self._converter = converter
        self._traits = RecordTraits() if converter is None else converter.traits
        positional, keywords = split_arguments(data if converter is None else converter.select_compared(data))
        self._positional = [normalize(value) for value in positional]
        self._keywords = {name: normalize(value) for name, value in keywords.items()}
        # Positional arguments get their parameter's name, so that `f(1)` matches `f(x=1)`. Those without a known name,
        # such as the items of `*args`, are numbered. Names are left over if the call passes fewer positional arguments.
        names = [] if converter is None else [name for name, _ in converter.codecs.positional]
        names += [f"args[{position}]" for position in range(len(names), len(positional))]
        self._values = dict(zip(names, self._positional, strict=False)) | self._keywords
        # The size of a fingerprint is limited, so a call with very many arguments has one digest for all of them.
        # Each name is followed by `2 * DIGEST_BYTES` hexadecimal digits and about `DIGEST_BYTES` of JSON punctuation.
        if sum([len(name.encode()) + 3 * DIGEST_BYTES for name in self._values]) > NAMES_MAX_BYTES:
            self._values = {ALL: self._values}
        self._digests = {name: _digest(value) for name, value in self._values.items()}
        self._differences: dict[str, Difference | None] = {}
        """The cached results of `find_difference`, by recorded fingerprint."""

    @property
    def is_compared(self) -> bool:
        return self._converter is None or self._converter.compare_arguments

    @property
    def has_typed_result(self) -> bool:
        return self._converter is not None and self._converter.codecs.has_typed_result

    @property
    def preview(self) -> str:
        """The beginning of the arguments as JSON, which operators see."""
        if not self._positional:
            return _preview(self._keywords)
        if not self._keywords:
            return _preview(self._positional)
        return _preview({POSITIONAL_KEY: self._positional, **self._keywords})

    @property
    def identity(self) -> str:
        """The digest from which a call's ID is derived. A deploy that adds an optional field does not change it.

        A step is recorded only when it ends, so the journal lacks a step that a crash has interrupted. If that step
        runs again after the deploy, it needs the same ID, because it may have used the ID as an idempotency key. The
        digest therefore omits the arguments that equal their defaults. From the records in the other arguments, it
        omits every field that has a default, whatever its value is.

        The digest is empty if the handler or step is declared with `compare_arguments=False`.
        """
        if not self.is_compared:
            return ""
        optional = self._traits.optional
        digests = {name: digest for name, digest in self._digests.items() if not self._is_default(name)}
        if optional:
            digests = {name: _digest(remove_keys(self._values[name], optional)) for name in digests}
        return _digest(digests)

    def _is_default(self, name: str) -> bool:
        defaults = {} if self._converter is None else self._converter.defaults
        return name in defaults and _digest(normalize(defaults[name])) == self._digests[name]

    @functools.cached_property
    def fingerprint(self) -> str:
        """The encoded `Fingerprint` that the journal records for the call."""
        fingerprint = Fingerprint(self._digests)
        # Fields are listed only if the parameter types contain records, such as dataclasses or models.
        if self._traits.fields:
            for name, value in self._values.items():
                self._list_fields(value, name, fingerprint)
        encoded = _encode_sorted(fingerprint)
        # Without the lists of fields, equal arguments still match, but those that have gained a field do not.
        if len(encoded) > FINGERPRINT_MAX:
            encoded = _encode_sorted(Fingerprint(self._digests))
        return encoded.decode()

    def _list_fields(self, data: Any, owner: str, fingerprint: Fingerprint) -> None:
        """Add the keys of the objects and the lengths of the arrays in `data` to a fingerprint.

        `owner` is the name under which they are stored: that of the argument, or of the innermost field that contains
        `data`. The items of a list `lines` have the owner `lines[]`, and the values of a mapping `prices` have
        `prices*`.
        """
        if type(data) is list:
            if self._traits.has_arrays:  # A record that is encoded as an array gains its new fields at the end.
                fingerprint.lengths[owner] = max(len(data), fingerprint.lengths.get(owner, 0))
            for item in data:
                self._list_fields(item, f"{owner}[]", fingerprint)
        elif type(data) is dict:
            # The keys of a mapping are data, and would make the fingerprint grow, so `ALL` stands for them.
            keys = {key if key in self._traits.fields else ALL for key in data}
            fingerprint.fields.setdefault(owner, set()).add(tuple(sorted(keys)))
            for key, item in data.items():
                self._list_fields(item, key if key in self._traits.fields else owner + ALL, fingerprint)

    def find_difference(self, recorded: str) -> Difference | None:
        """Return the first argument that does not match a fingerprint, or None if all of them do."""
        if recorded == self.fingerprint:
            return None
        if recorded not in self._differences:
            self._differences[recorded] = self._compare(_decode_fingerprint(recorded))
        return self._differences[recorded]

    def predict_digests(self, layout: Fingerprint, has_extras: bool) -> tuple[str, ...]:
        """Return the digests that a recorded call would have if it matched these arguments, for a lookup in an index.

        The recorded call is assumed to have the argument names, fields and lengths of `layout`, whose digests are
        ignored. An omitted argument counts as its default. With `has_extras`, an object with keys that are not fields
        is taken for a model that allows extra fields, instead of a mapping.
        """
        defaults = {} if self._converter is None else self._converter.defaults
        digests = []
        for name in layout.digests:
            data = self._values[name] if name in self._values else normalize(defaults.get(name))
            # A deploy may have added fields with defaults, which the recorded digest does not cover. `optional` names
            # the fields that have defaults. If the argument types have none, there is nothing to remove.
            old = self._remove_new_fields(data, name, layout, has_extras) if self._traits.optional else data
            digests.append(_digest(old))
        return tuple(digests)

    def _compare(self, recorded: Fingerprint) -> Difference | None:
        """Return the first argument that differs, or None.

        An argument that only one of the two calls passes matches if it has the value of its default.
        """
        defaults = {} if self._converter is None else self._converter.defaults
        for name in {**self._values, **recorded.digests}:
            if name not in self._values:  # Only the recorded call passes the argument.
                is_match = name in defaults and self._matches(name, normalize(defaults[name]), recorded)
            elif name not in recorded.digests:  # Only this call passes the argument.
                is_match = self._is_default(name)
            elif self._digests[name] == recorded.digests[name]:
                continue
            else:  # The digests differ, but new fields with default values may explain that.
                is_match = self._matches(name, self._values[name], recorded)
            if not is_match:
                return Difference(name, _preview(self._values[name]) if name in self._values else "")
        return None

    def _matches(self, name: str, data: Any, recorded: Fingerprint) -> bool:
        """Return whether an argument has its recorded value, apart from new fields that have their defaults.

        The journal has only a digest of the old value. This method therefore removes the fields that the recorded call
        did not have, and compares the digest of the rest. If that is equal, it checks that the removed fields had their
        default values. For example, `{"id": 1, "note": ""}` matches a recorded `{"id": 1}` if a deploy has added
        `note: str = ""`.
        """
        if _digest(data) == recorded.digests[name]:
            return True
        if not self._traits.optional:  # No field has a default, so no new field can explain the difference.
            return False
        # A recorded object with undeclared keys was either a mapping or a model that allows extra fields. The
        # fingerprint does not say which, so try both: first keep all its keys, and then remove its new fields.
        for has_extras in (False, True):
            old = self._remove_new_fields(data, name, recorded, has_extras)
            if _digest(old) == recorded.digests[name]:
                return self._is_completion(name, data, old)
        return False

    def _is_completion(self, name: str, data: Any, old: Any) -> bool:
        """Return whether `data` differs from `old` only by default values.

        `old` is the argument `name` without its new fields. Decoding it with the current type and encoding it again
        fills in the defaults, which are then compared with `data`.
        """
        codec = self._find_codec(name)
        try:
            with restoring():  # Validators must neither reject nor change the value.
                completed = normalize(codec.encode(codec.decode(old), references=False))
        except ConversionError:
            return False
        return self._has_only_defaults(data, old, completed)

    def _find_codec(self, name: str) -> Codec:
        """Return the codec of an argument: that of its parameter, or else that of `**kwargs` or `*args`."""
        assert self._converter is not None
        codecs = self._converter.codecs
        variadic = codecs.var_keyword if name in self._keywords else codecs.var_positional
        return codecs.named.get(name) or dict(codecs.positional).get(name, variadic)

    def _remove_new_fields(self, data: Any, owner: str, recorded: Fingerprint, has_extras: bool) -> Any:
        """Return `data` without the optional fields that the recorded call did not have.

        `owner` is the name under which `recorded` describes `data`: that of an argument or a field, `lines[]` for the
        items of a list `lines`, or `prices*` for the values of a mapping `prices`.

        A recorded key `ALL` ("*") stands for keys that were not fields. Such an object counts as a mapping, which keeps
        all its keys. With `has_extras`, it counts as a model that allows extra fields, and loses its new fields.
        """
        if type(data) is list:
            items = data[: recorded.lengths.get(owner)]  # A record that is an array has its new fields at the end.
            return [self._remove_new_fields(item, f"{owner}[]", recorded, has_extras) for item in items]
        if type(data) is not dict or owner not in recorded.fields:
            return data
        # Objects of several classes can have one owner, as in `list[Card | Invoice]`. Among the recorded lists of keys
        # that fit this object, the longest is taken for its old fields.
        candidates = [keys for keys in sorted(recorded.fields[owner]) if self._is_extension(data, keys)]
        old_fields = max(candidates, key=len, default=())
        is_mapping = ALL in old_fields and not has_extras
        kept: dict[str, Any] = {}
        for key, item in data.items():
            if key in old_fields:
                kept[key] = self._remove_new_fields(item, key, recorded, has_extras)
            elif is_mapping or key not in self._traits.optional:  # A new required field must change the digest.
                kept[key] = self._remove_new_fields(item, owner + ALL, recorded, has_extras)
        return kept

    def _is_extension(self, data: dict[str, Any], keys: tuple[str, ...]) -> bool:
        """Return whether the object `data` can be a recorded object with `keys`, plus new fields that have defaults."""
        unlisted_keys = data.keys() - keys
        if ALL in keys:
            # A fingerprint lists only field names, and has `ALL` in place of any other keys, such as those of a
            # mapping. The recorded object had such a key, so `data` needs at least one unlisted key, of any name.
            return bool(unlisted_keys) and all(key in data for key in keys if key != ALL)
        return unlisted_keys.issubset(self._traits.optional) and all(key in data for key in keys)

    def _has_only_defaults(self, data: Any, old: Any, completed: Any) -> bool:
        """Return whether everything that `data` adds to `old` is a default value.

        `old` is `data` without its new fields, and `completed` is `old` with the defaults of these fields filled in.
        """
        if type(old) is list:
            # A record that is encoded as an array has its new fields after the items of `old`, and they must equal
            # their defaults. `map` stops at the end of `old`, so it checks only the old items for nested new fields.
            if type(completed) is not list or len(completed) != len(data) or completed[len(old) :] != data[len(old) :]:
                return False
            return all(map(self._has_only_defaults, data, old, completed))
        if type(old) is not dict:
            return True
        if type(completed) is not dict or completed.keys() != data.keys():
            return False
        for key, item in data.items():
            if key in old:
                if not self._has_only_defaults(item, old[key], completed[key]):
                    return False
            elif item != completed[key]:
                # The new field differs from its default. That is acceptable only if a factory such as `uuid4` generates
                # a different default each time. `generated` also has the fields whose factory is `list` or `dict`.
                default_varies = key in self._traits.generated and completed[key] not in ([], {})
                if not default_varies:
                    return False
        return True


NO_ARGUMENTS: Final = CallArguments({})


class FingerprintIndex:
    """Finds the recorded call that matches some arguments, without comparing them with every call.

    Fingerprints that differ only in their digests share a *layout*. At most one of them can match.
    """

    def __init__(self, calls: Iterable[tuple[TaskId, str]]) -> None:
        """Index pairs of a call and an encoded fingerprint, oldest first.

        A layout consists of the argument names, the fields of the records and the lengths of the arrays.
        """
        self._layouts: dict[bytes, tuple[Fingerprint, dict[tuple[str, ...], str]]] = {}
        """For each layout, one fingerprint that has it, and every encoded fingerprint that has it, by its digests."""
        self._calls: dict[str, deque[tuple[int, TaskId]]] = {}
        """The position and the ID of the calls that have each fingerprint, oldest first."""
        for position, (call, text) in enumerate(calls):
            self._calls.setdefault(text, deque()).append((position, call))
            fingerprint = _decode_fingerprint(text)
            key = _encode_sorted([list(fingerprint.digests), fingerprint.fields, fingerprint.lengths])
            _, by_digests = self._layouts.setdefault(key, (fingerprint, {}))
            by_digests[tuple(fingerprint.digests.values())] = text

    def find_oldest(self, arguments: CallArguments, unmatched: Container[TaskId]) -> TaskId | None:
        """Return the oldest of the `unmatched` calls that has these arguments. Matched calls leave the index.

        For each layout, the arguments predict the digests that a matching fingerprint has, so one lookup finds it. The
        prediction drops new fields whatever their values are, so `find_difference` must confirm the match.
        """
        candidates = []
        for layout, by_digests in self._layouts.values():
            # As in `CallArguments._matches`, an object with undeclared keys is tried as a mapping and then as a model.
            text = by_digests.get(arguments.predict_digests(layout, has_extras=False))
            text = text or by_digests.get(arguments.predict_digests(layout, has_extras=True))
            if text is None or arguments.find_difference(text) is not None:
                continue
            calls = self._calls[text]
            while calls:
                position, call = calls[0]
                if call in unmatched:
                    candidates.append((position, call))
                    break
                calls.popleft()
        if not candidates:
            return None
        _, oldest_call = min(candidates)
        return oldest_call


def _digest(data: Any) -> str:
    return blake2b(_encode_sorted(data), digest_size=DIGEST_BYTES).hexdigest()


def _preview(data: Any) -> str:
    encoded = _encode_sorted(data)
    if len(encoded) <= PREVIEW_BYTES:
        return encoded.decode()
    return encoded[:PREVIEW_BYTES].decode(errors="ignore") + "..."
