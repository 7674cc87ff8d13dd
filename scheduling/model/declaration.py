"""Handler declarations, which let any peer validate a task without having the handler's code.

Invariant: a declaration is plain data of limited size. If a handler has too many parameters or overlong parameter
names, its signature is omitted, and task arguments are not validated at submission. The peer that runs the task always
checks the arguments against the real function.
"""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from inspect import Parameter
from itertools import chain, count, repeat
from typing import Annotated, Any

import msgspec

from quorate.conversion.blobs import needs_blobs
from quorate.conversion.codec import SchemaBuilder
from quorate.conversion.converter import POSITIONAL_KEY, split_arguments
from quorate.conversion.plain import ConversionError
from quorate.conversion.schema import ANY, Budget, Index, Indexes, Schema, check_value
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.handler import Handler, suggest_parameter
from quorate.scheduling.model.islands import EMPTY_PARTITION_RULE, PartitionRule
from quorate.scheduling.model.options import DEFAULT_OPTIONS, Constraint, TaskOptions, non_default_fields
from quorate.scheduling.model.schedules import ScheduleDeclaration
from quorate.scheduling.model.signals import SignalTypes
from quorate.scheduling.model.task import NewTask, Retry
from quorate.scheduling.model.types import Ms, Priority

PARAMETERS_MAX = 64
NAME_MAX = 128
TYPES_DIGEST_BYTES = 8

ParameterName = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_MAX)]
ParameterNames = Annotated[tuple[ParameterName, ...], msgspec.Meta(max_length=PARAMETERS_MAX)]


class Signature(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The parameters of a handler."""

    positional: ParameterNames = ()
    """Parameters that can be passed by position, in order."""
    named: ParameterNames = ()
    """Parameters that can be passed by keyword."""
    required: ParameterNames = ()
    """Parameters without a default."""
    var_positional: bool = False
    """Whether the handler accepts `*args`."""
    var_keyword: bool = False
    """Whether the handler accepts `**kwargs`."""
    schema: Schema = ()
    """The JSON form of the parameters' types. The following fields are indexes into it."""
    positional_types: Indexes = ()
    named_types: Indexes = ()
    var_positional_type: Index = ANY
    var_keyword_type: Index = ANY


class Declaration(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """The signature and default options of a handler. None means that the option is unset."""

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_MAX)]
    signature: Signature | None = None
    retry: Retry | None = None
    timeout_ms: Ms | None = None
    queue: Annotated[str, msgspec.Meta(max_length=NAME_MAX)] | None = None
    priority: Priority | None = None
    isolation: Annotated[str, msgspec.Meta(max_length=16)] = "thread"
    breaker: BreakerRule | None = None
    idempotent: bool = False
    partition: PartitionRule = EMPTY_PARTITION_RULE
    schedules: tuple[ScheduleDeclaration, ...] = ()
    is_async: bool = False
    """Whether the handler is an `async def` function, which counts towards a peer's async concurrency limit."""
    signatures: Annotated[dict[str, Signature | None], msgspec.Meta(max_length=64)] = {}
    """The signature of each newer version on the peer that differs from `signature`, which is the oldest version's."""
    options: TaskOptions | None = None
    """The limits, placement and failure handler that `apply_declaration` adds to every task."""
    labels: dict[str, str] = {}
    is_workflow: bool = False
    types_digest: Annotated[bytes, msgspec.Meta(max_length=TYPES_DIGEST_BYTES)] = b""
    """The result of `digest_types`."""
    signals: SignalTypes | None = None
    """The signals that any version of a workflow declares, or None if they are unknown."""
    compensates: bool = False

    def of_version(self, version: str) -> "Declaration":
        """Return the declaration with the signature of one version. "" selects the oldest version."""
        if version not in self.signatures:
            return self
        return msgspec.structs.replace(self, signature=self.signatures[version])


class ClusterDefaults(msgspec.Struct, frozen=True):
    """The task options from the cluster file, which apply where a handler declares none."""

    timeout_ms: int = 300_000
    retry: Retry | None = None
    queues: dict[str, PartitionRule] = {}


def declare(handler: Handler, versions: Iterable[Handler] = (), signals: SignalTypes | None = None) -> Declaration:
    """Build the declaration that a peer publishes for `handler`, the oldest of the peer's `versions` of it."""
    signature = _convert_signature(handler)
    others = {other.version: _convert_signature(other) for other in versions if other is not handler}
    derived: dict[str, Any] = {
        "signature": signature,
        "signatures": {version: found for version, found in sorted(others.items()) if found != signature},
        "signals": signals,
        "types_digest": digest_types(handler),
        "timeout_ms": None if handler.timeout_s is None else round(handler.timeout_s * 1000),
    }
    names = Declaration.__struct_fields__  # The other fields are the handler's attributes of the same name.
    return Declaration(*[derived[name] if name in derived else getattr(handler, name) for name in names])


def digest_types(handler: Handler) -> bytes:
    """Return a hash of a handler's parameters and their types, which shows whether a deploy has changed them."""
    outlines = [codec.outline() for codec in handler.converter.codecs.records]
    data = msgspec.json.encode([_convert_signature(handler), outlines])
    return blake2b(data, digest_size=TYPES_DIGEST_BYTES).digest()


def apply_declaration(task: NewTask, declaration: Declaration | None) -> NewTask:
    """Add a handler's declared options and labels to a task. Applying them again changes nothing.

    The task can add labels, resources and constraints, or replace them one by one. It cannot replace the throttle, and
    it overrides the other options. A workflow loses the retry policy and partition rule that it got from its queue,
    namespace or cluster.
    """
    if declaration is None:
        return task
    if declaration.is_workflow:
        given = task.options and msgspec.structs.replace(task.options, partition=None)
        task = msgspec.structs.replace(task, retry=None, options=given)
    if declaration.labels:
        task = msgspec.structs.replace(task, labels=declaration.labels | (task.labels or {}))
    if (declared := declaration.options) is None:
        return task
    own = task.options or DEFAULT_OPTIONS
    options = msgspec.structs.replace(
        msgspec.structs.replace(declared, **non_default_fields(own, DEFAULT_OPTIONS)),
        expires_in_ms=own.expires_in_ms or (0 if own.expires_at_ms else declared.expires_in_ms),
        requires=dict(sorted((declared.requires | own.requires).items())),
        where=_combine_constraints(declared.where, own.where),
        prefer=_combine_constraints(declared.prefer, own.prefer),
        throttle=declared.throttle or own.throttle,
    )
    return msgspec.structs.replace(task, options=options)


def _combine_constraints(declared: tuple[Constraint, ...], own: tuple[Constraint, ...]) -> tuple[Constraint, ...]:
    replaced = set(map(_subject_of, own))
    return (*[constraint for constraint in declared if _subject_of(constraint) not in replaced], *own)


def _subject_of(constraint: Constraint) -> object:
    """Return a value that is equal for two constraints if one replaces the other. Required capabilities accumulate."""
    if constraint.attribute == "capability" and constraint.operator == "=":
        return constraint
    is_selection = constraint.operator == "in" and constraint.attribute != "capability"
    return constraint.attribute, "=" if is_selection else constraint.operator


def _convert_signature(handler: Handler) -> Signature | None:
    names = handler.signature.parameters
    if len(names) > PARAMETERS_MAX or any(len(name) > NAME_MAX for name in names):
        return None
    codecs = handler.converter.codecs
    builder = SchemaBuilder()
    return Signature(
        positional=handler.list_parameters(Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD),
        named=handler.named,
        required=handler.required,
        var_positional=bool(handler.list_parameters(Parameter.VAR_POSITIONAL)),
        var_keyword=bool(handler.list_parameters(Parameter.VAR_KEYWORD)),
        positional_types=tuple(builder.add(codec) for _, codec in codecs.positional),
        named_types=tuple(builder.add(codecs.named[name]) for name in handler.named),
        var_positional_type=builder.add(codecs.var_positional),
        var_keyword_type=builder.add(codecs.var_keyword),
        schema=tuple(builder.nodes),
    )


def accepts_arguments(declaration: Declaration, args: bytes) -> bool:
    """Return whether a handler with this declaration may accept a task's JSON arguments.

    False means that the handler would certainly reject them. The function is deterministic and never raises.
    """
    return find_json_mismatch(declaration, args) is None


def find_json_mismatch(declaration: Declaration, args: bytes) -> ConversionError | None:
    """Return why a handler with this declaration would reject a task's JSON arguments, or None."""
    if declaration.signature is None:
        return None
    try:
        decoded = msgspec.json.decode(args) if args else {}
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        decoded = None
    if not isinstance(decoded, dict | list):
        return ConversionError("expected a JSON array or object")
    return find_mismatch(declaration.signature, decoded)


def find_mismatch(
    signature: Signature, args: Sequence[Any] | Mapping[str, Any], budget: Budget | None = None
) -> ConversionError | None:
    """Return the first mismatch between decoded JSON arguments and the signature, or None if none was found.

    The error's `path` names the argument or a part of it, such as `order.lines[2]`. It is empty if there are too many
    positional arguments.

    `budget` limits the work of checking types, and can be shared by the tasks of one request.
    """
    # Only a worker knows arguments that are another task's result, or reads a list of them that needs a blob.
    if isinstance(args, Mapping) and ("$result" in args or needs_blobs(args) or needs_blobs(args.get(POSITIONAL_KEY))):
        return None
    positions, keywords = split_arguments(args)
    mismatch = _find_binding_mismatch(signature, len(positions), keywords)
    if mismatch is not None or not signature.schema:
        return mismatch
    budget = budget or Budget()
    names = chain(signature.positional, (f"[{n}]" for n in count(len(signature.positional))))
    types = dict(zip(signature.named, signature.named_types, strict=False))
    typed = chain(
        zip(names, chain(signature.positional_types, repeat(signature.var_positional_type)), positions, strict=False),
        ((name, types.get(name, signature.var_keyword_type), value) for name, value in keywords.items()),
    )
    for name, index, value in typed:
        if budget.steps < 0:
            break
        try:
            check_value(signature.schema, index, value, budget)
        except ConversionError as error:
            argument = name[:NAME_MAX] + error.path
            return ConversionError(f"argument {argument}: {error.problem}", argument)
    return None


def _find_binding_mismatch(signature: Signature, given: int, keywords: Mapping[str, Any]) -> ConversionError | None:
    if given > len(signature.positional) and not signature.var_positional:
        return ConversionError(f"got {given} positional arguments, expected at most {len(signature.positional)}")
    filled = signature.positional[:given]
    named = [name for name in signature.named if name in keywords]
    if repeated := [name for name in filled if name in named]:
        return ConversionError(f"got {repeated[0]!r} both by position and by keyword", repeated[0])
    unknown = [name for name in keywords if name not in signature.named]
    if unknown and not signature.var_keyword:
        unfilled = [name for name in signature.named if name not in named and name not in filled]
        problem = f"no parameter {unknown[0]!r}{suggest_parameter(unknown[0], unfilled)}"
        return ConversionError(f"{problem}; expected {_describe_parameters(signature)}", unknown[0])
    if missing := [name for name in signature.required if name not in named and name not in filled]:
        listed = ", ".join(map(repr, missing[:8]))
        return ConversionError(f"missing {listed}; expected {_describe_parameters(signature)}", missing[0])
    return None


def _describe_parameters(signature: Signature) -> str:
    names = dict.fromkeys((*signature.positional, *signature.named))
    described = [name if name in signature.required else f"{name} (optional)" for name in names]
    more = ["any other keyword"] if signature.var_keyword else []
    return ", ".join(described[:16] + more) or "no arguments"
