"""Compare arguments by value if the application encodes them, because equal values may then have different encodings.

An encoder may encrypt, salt or add a timestamp. The journal therefore has the encoding that each such argument had in
the first run. A replay decodes it and, if the value is the same, identifies the call by that encoding.

Invariants:
- The journal has only what the encoder has produced, and no digest of the value, from which a secret could be guessed.
- Each record stands for one argument of one call, and a value takes the oldest record that has it.
- A task or step receives the current encoding, because a recorded one may have expired.
"""

import copy
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from quorate.conversion.codec import Codec, is_same_value
from quorate.conversion.converter import Argument, Converter
from quorate.conversion.plain import ConversionError, convert_named, decode_exact, encode_json
from quorate.conversion.restoration import restoring
from quorate.node.handlers.values import ValueStore
from quorate.node.invocation.arguments import restore_value
from quorate.scheduling.model.journal import TEXT_MAX, Observed
from quorate.scheduling.workflows.divergence import DivergenceError
from quorate.scheduling.workflows.observations import Observations

_UNDECODABLE = object()


@dataclass
class _Records:
    """The records of one parameter."""

    count: int = 0
    unclaimed: dict[int, "_Encoding"] = field(default_factory=dict)
    """The records that no call of this replay has used yet, by number."""


class _Encoding:
    """The JSON form of an argument, which is decoded only if it has to be compared with another one."""

    def __init__(self, data: Any) -> None:
        self.data = data
        self.text = encode_json(data)
        self._decoded: dict[Codec, Any] = {}

    def decode(self, codec: Codec) -> Any:
        """Return the value that a codec makes of the encoding, or `_UNDECODABLE`. The result is cached."""
        if codec not in self._decoded:
            try:
                self._decoded[codec], _ = restore_value(codec, decode_exact(self.text), "the argument")
            except DivergenceError:
                self._decoded[codec] = _UNDECODABLE
        return self._decoded[codec]

    def has_value_of(self, current: "_Encoding", codec: Codec) -> bool:
        """Return whether this recorded encoding stands for the same value as the current one."""
        if self.text == current.text:
            return True
        recorded = self.decode(codec)
        if recorded is _UNDECODABLE or not is_same_value(recorded, current.decode(codec)):
            return False
        # The values are equal, but their texts differ. That is expected if the encoder gives a new text every time, as
        # one that encrypts does. If the encoder is deterministic, the values differ in something that `==` ignores.
        try:
            with restoring():
                encoded_again = encode_json(convert_named("", codec.encode, recorded, True))
        except ConversionError:
            return False
        is_encoder_deterministic = encoded_again == self.text
        return not is_encoder_deterministic


class RecordedEncodings:
    """The encodings in one journal.

    `attach` returns a copy of a record with the given JSON data as its value, and puts large data into blobs. `store`
    reads such a value back.
    """

    def __init__(
        self, observations: Observations, store: ValueStore, attach: Callable[[Observed, Any], Observed]
    ) -> None:
        self._observations = observations
        self._store = store
        self._attach = attach
        self._records: dict[str, _Records] = {}
        """The recorded encodings of each parameter, which are loaded from `observations` on first use.

        A key consists of the names of the converter and the argument.
        """

    def stabilize(self, converter: Converter, arguments: Any) -> Any:
        """Return a copy of a call's JSON arguments that is the same in every replay.

        Each argument that the application encodes is replaced with the journal's encoding of the same value. If the
        journal has none that is still unused, the current encoding is kept and recorded.
        """
        stable = copy.deepcopy(arguments)
        for argument in converter.locate_custom_arguments(stable):
            argument.container[argument.key] = self._claim(f"{converter.name} {argument.name}", argument)
        return stable

    def _claim(self, parameter: str, argument: Argument) -> Any:
        """Return the encoding that the journal has for the value of an argument, and record it if there is none.

        A record serves one call only. If a body passes the same secret twice, the journal has two ciphertexts, and a
        replay gives the older one to the first call and the newer one to the second.
        """
        if parameter not in self._records:
            self._records[parameter] = self._load(parameter)
        records = self._records[parameter]
        current = _Encoding(argument.value)
        for number, recorded in records.unclaimed.items():
            if recorded.has_value_of(current, argument.codec):
                return records.unclaimed.pop(number).data
        self._observations.record(self._attach(_identify(parameter, records.count), argument.value))
        records.count += 1
        return argument.value

    def _load(self, parameter: str) -> _Records:
        """Read the records of a parameter, which are numbered from 0 without gaps."""
        records = _Records()
        while found := self._observations.find("encoding", _identify(parameter, records.count).name):
            records.unclaimed[records.count] = _Encoding(self._store.load(found[0].value or b"null", decode_exact))
            records.count += 1
        return records


def _identify(parameter: str, number: int) -> Observed:
    return Observed("encoding", f"{number} {parameter}"[:TEXT_MAX])
