"""Revoked bearer tokens, certificates and peer identities.

Revocations are part of the Raft configuration and not of the state machine. A peer therefore knows them as soon as it
has read its log or a snapshot header, before it applies any entry.

Invariants:

- The number of revocations is bounded. A full list rejects further tokens and certificates, but never prevents the
  removal of a peer.
- The revocation of a removed peer outlasts a later member with the same ID, so the old key never becomes valid again.
"""

from collections.abc import Mapping
from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.bounds import Name

MAX_CREDENTIALS = 1024
"""The maximum number of revoked tokens and certificates."""
MAX_REMOVED_PEERS = 1024
"""The number of removed peers that are remembered. The earliest removal is forgotten first."""
MAX_REVOCATIONS = MAX_CREDENTIALS + MAX_REMOVED_PEERS
MAX_TIME_MS = 253_402_300_799_000
"""The last second of the year 9999."""

RevocationKind = Literal["token", "certificate", "peer"]
_Text = Annotated[str, msgspec.Meta(max_length=80)]


class Revocation(msgspec.Struct, frozen=True, array_like=True):
    kind: RevocationKind
    subject: _Text
    """The SHA-256 hash of a token or the serial number of a certificate, in lowercase hex, or the ID of a peer."""
    name: _Text
    """The principal that the credential belonged to, or "" if it is unknown. It is only displayed."""
    at_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_TIME_MS)]
    """The Unix time of the revocation. Removing a peer revokes all certificates issued to it until this time."""

    @property
    def id(self) -> str:
        return revocation_id(self.kind, self.subject)


Revocations = Mapping[str, Revocation]
"""Revocations by ID, in the order in which they were made."""


class RevocationChange(msgspec.Struct, frozen=True, array_like=True, tag="revocation"):
    """Add revocations, and delete those with the IDs in `delete`."""

    add: Annotated[tuple[Revocation, ...], msgspec.Meta(max_length=MAX_REVOCATIONS)] = ()
    delete: Annotated[tuple[Name, ...], msgspec.Meta(max_length=MAX_REVOCATIONS)] = ()


class Certificate(msgspec.Struct, frozen=True):
    """The identity in a certificate that TLS has verified."""

    role: str
    """Either "peer" or "client"."""
    name: str
    serial: str
    """The serial number in lowercase hex, without leading zeros."""
    issued_ms: int

    @property
    def principal(self) -> str:
        return f"{self.role}/{self.name}"


def revocation_id(kind: RevocationKind, subject: str) -> str:
    return f"{kind}:{subject}"


def is_certificate_revoked(revocations: Revocations, certificate: Certificate) -> bool:
    """Return whether a certificate was revoked by its serial number or by the removal of its peer."""
    if revocation_id("certificate", certificate.serial) in revocations:
        return True
    removal = revocations.get(revocation_id("peer", certificate.name)) if certificate.role == "peer" else None
    return removal is not None and certificate.issued_ms <= removal.at_ms


def with_removal(revocations: Revocations, peer: str, at_ms: int) -> dict[str, Revocation]:
    """Return the revocations after the removal of a peer."""
    after = dict(revocations)
    earlier = after.pop(revocation_id("peer", peer), None)
    at_ms = min(max(at_ms, earlier.at_ms if earlier else 0), MAX_TIME_MS)  # A slow clock must not revive a key.
    removal = Revocation("peer", peer, f"peer/{peer}", at_ms)
    after[removal.id] = removal
    for forgotten in [key for key, entry in after.items() if entry.kind == "peer"][:-MAX_REMOVED_PEERS]:
        del after[forgotten]
    return after


def with_change(revocations: Revocations, change: RevocationChange) -> dict[str, Revocation] | None:
    """Return the revocations after a change, or None if there would be too many. Repeating a change has no effect."""
    deleted = set(change.delete)
    after = {key: entry for key, entry in revocations.items() if key not in deleted}
    for entry in change.add:
        after.setdefault(entry.id, entry)
    peers = sum(entry.kind == "peer" for entry in after.values())
    return after if peers <= MAX_REMOVED_PEERS and len(after) - peers <= MAX_CREDENTIALS else None
