"""The compensation that is declared for a handler, and the request with which a saga undoes one call of that handler.

Invariant: a compensation receives the JSON form of the arguments that the undone call has received.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from inspect import Parameter
from typing import Any

from quorate.conversion.converter import EncodedArray, EncodedObject, join_arguments, split_arguments
from quorate.conversion.references import Reference
from quorate.scheduling.model.handler import Handler

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIADIC = [Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD]


@dataclass(frozen=True)
class SagaCompensation:
    """The task, step or workflow `handler`, which undoes the calls of `undone`.

    Raises:
        TypeError: The two have different parameters.
    """

    undone: Handler
    handler: Handler
    is_step: bool
    takes_result: bool
    build_template: Callable[[], dict[str, Any]]
    """Returns a request for `handler` that has its options, but no arguments."""

    def __post_init__(self) -> None:
        parameters = list(self.handler.signature.parameters.values())
        lacks_result = self.takes_result and not (parameters and parameters[0].kind in _POSITIONAL)
        shared = parameters[1:] if self.takes_result else parameters
        expected = self.undone.signature.parameters.values()
        accepts_anything = [each.kind for each in shared] == _VARIADIC
        is_equal = [(each.name, each.kind) for each in shared] == [(each.name, each.kind) for each in expected]
        if lacks_result or not (is_equal or accepts_anything):
            result = "a parameter for the result, followed by " if self.takes_result else ""
            raise TypeError(
                f"the compensation {self.handler.name}{self.handler.signature} must have {result}the parameters of "
                f"{self.undone.name}{self.undone.signature}, with the same names"
            )

    def build_request(self, undone_request: Mapping[str, Any], result: Any) -> dict[str, Any]:
        """Return the request that undoes a call. `result` is the JSON form of its result, if that is needed."""
        positional, keywords = split_arguments(undone_request["args"])
        keywords = {**keywords, **self._list_other_defaults(positional, keywords)}
        if self.takes_result:
            first = next(iter(self.handler.signature.parameters.values()))
            if positional or first.kind is Parameter.POSITIONAL_ONLY:
                positional = [result, *positional]
            else:
                keywords = {first.name: result, **keywords}
        data = join_arguments(positional, keywords)
        encoded = EncodedArray if isinstance(data, list) else EncodedObject
        # An effect in one tenant's namespace must be undone there, and not in the namespace of the workflow.
        inherited = {"namespace": undone_request["namespace"]} if "namespace" in undone_request else {}
        return {**inherited, **self.build_template(), "args": encoded(data, self.handler.converter)}

    def _list_other_defaults(self, positional: Sequence[Any], keywords: Mapping[str, Any]) -> dict[str, Any]:
        """Return the defaults that the undone call has used, and that the compensation would not use by itself."""
        given = {*self.undone.list_parameters(*_POSITIONAL)[: len(positional)], *keywords}
        own = self.handler.converter.defaults
        return {
            name: default
            for name, default in self.undone.converter.defaults.items()
            if name in self.undone.named and name not in given and (name not in own or own[name] != default)
        }


def replace_handles(data: Any, resolve: Callable[[Reference], Any]) -> Any:
    """Return a copy of JSON arguments in which each handle is replaced by what `resolve` returns for it."""
    if type(data) is Reference:
        return resolve(data)
    if isinstance(data, dict):
        return {key: replace_handles(item, resolve) for key, item in data.items()}
    return [replace_handles(item, resolve) for item in data] if isinstance(data, list) else data
