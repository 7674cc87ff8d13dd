"""The life sign of a peer: opened, renewed, closed."""

from typing import Annotated

import msgspec

from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import Amount
from quorate.scheduling.model.task import Count, Ms
from quorate.scheduling.placement.candidate import PeerLoad
from quorate.scheduling.placement.resources import MAX_RESOURCES

MAX_SLOTS = 999
"""Attempts one peer may hold: the end of a session puts all of them back within one entry's budget of derived work."""

MAX_LABELS = 64
MAX_STRATEGIES = 100
MAX_VERSIONS = 16
"""Of one handler on one peer."""

Name = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
LabelText = Annotated[str, msgspec.Meta(max_length=256)]
HandlerName = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
Versions = Annotated[tuple[Name, ...], msgspec.Meta(min_length=1, max_length=MAX_VERSIONS)]
Slots = Annotated[int, msgspec.Meta(ge=0, le=MAX_SLOTS)]


class PeerDescriptor(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What a peer says of itself when it opens its session."""

    http: str
    """`scheme://host:port` others and clients reach it by; "" if none."""
    slots: Slots
    """Attempts it may hold at once (threads plus what it claims ahead)."""
    handlers: tuple[str, ...]
    region: str = ""
    capabilities: tuple[str, ...] = ()
    version: str = ""
    declared: Annotated[tuple[Declaration, ...], msgspec.Meta(max_length=10_000)] = ()
    """What its handlers' authors said; kept with the handlers, not with the session."""
    resources: Annotated[dict[Name, Amount], msgspec.Meta(max_length=MAX_RESOURCES)] = {}
    """What it has, in thousandths (memory: of a byte)."""
    labels: Annotated[dict[Name, LabelText], msgspec.Meta(max_length=MAX_LABELS)] = {}
    cost: Amount = 0
    """Of running something here, in thousandths of whatever it is counted in."""
    strategies: Annotated[tuple[Name, ...], msgspec.Meta(max_length=MAX_STRATEGIES)] = ()
    """Of placement, that it knows besides the built-in ones."""
    versions: Annotated[dict[HandlerName, Versions], msgspec.Meta(max_length=10_000)] = {}
    """Of the handlers that have others than the first."""


class OpenSession(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="open"):
    """Also updates the info of an open one. Ends older incarnations of the same peer (their attempts are requeued)."""

    peer: str
    incarnation: Count
    ttl_ms: Ms
    info: PeerDescriptor


class RenewSession(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="renew"):
    peer: str
    incarnation: Count
    slots: Slots
    load: PeerLoad = PeerLoad()


class CloseSession(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="close"):
    """Leaves in peace: what it still holds is requeued without counting as a death."""

    peer: str
    incarnation: Count
