"""Revoked bearer tokens, certificates and peer identities.

Revocations are part of the Raft configuration and not of the state machine. A peer therefore knows them as soon as it
has read its log or a snapshot header, before it applies any entry.

Invariants:

- The number of revocations is bounded. A full list rejects further tokens and certificates, but never prevents the
  removal of a peer.
- The revocation of a removed peer outlasts a later member with the same ID, so the old key never becomes valid again.
- The list is a last-writer-wins set (Shapiro et al. 2011), so shards that exchange entries in any order end up with the
  same list. A tombstone deletes only the revocation that it was made from and earlier ones.
"""

from collections.abc import Iterable, Mapping
from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.bounds import Name

MAX_CREDENTIALS = 1024
"""The maximum number of revoked tokens and certificates."""
MAX_REMOVED_PEERS = 1024
"""The number of removed peers that are remembered. The earliest removal is forgotten first."""
MAX_TOMBSTONES = 1024
"""The number of deletions that a sharded cluster remembers. The earliest deletion is forgotten first."""
MAX_REVOCATIONS = MAX_CREDENTIALS + MAX_REMOVED_PEERS + MAX_TOMBSTONES
MAX_TIME_MS = 253_402_300_799_000
"""The last second of the year 9999."""

RevocationKind = Literal["token", "certificate", "peer"]
_Text = Annotated[str, msgspec.Meta(max_length=80)]
_Time = Annotated[int, msgspec.Meta(ge=0, le=MAX_TIME_MS)]


class Revocation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    kind: RevocationKind
    subject: _Text
    """The SHA-256 hash of a token or the serial number of a certificate, in lowercase hex, or the ID of a peer."""
    name: _Text
    """The principal that the credential belonged to, or "" if it is unknown. It is only displayed."""
    at_ms: _Time
    """The Unix time of the revocation. Removing a peer revokes all certificates issued to it until this time."""
    deleted_ms: _Time = 0
    """The Unix time of the deletion if this entry is a tombstone, which revokes nothing. Otherwise 0."""

    @property
    def id(self) -> str:
        return (_tombstone_id if self.deleted_ms else revocation_id)(self.kind, self.subject)


Revocations = Mapping[str, Revocation]
"""Revocations and tombstones by ID, in the order in which they were made."""


class RevocationChange(msgspec.Struct, frozen=True, array_like=True, tag="revocation"):
    """Add the entries that are newer than the stored ones, and drop those with the IDs in `delete`."""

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


def _tombstone_id(kind: RevocationKind, subject: str) -> str:
    return f"deleted:{kind}:{subject}"


def find_entry(revocations: Revocations, kind: RevocationKind, subject: str) -> Revocation | None:
    """Return the revocation or the tombstone of a credential."""
    return revocations.get(revocation_id(kind, subject)) or revocations.get(_tombstone_id(kind, subject))


def is_newer(revocations: Revocations, entry: Revocation) -> bool:
    """Return whether adding an entry would change the list."""
    if entry.deleted_ms and entry.at_ms == MAX_TIME_MS:
        return False  # No revocation could override this tombstone.
    stored = find_entry(revocations, entry.kind, entry.subject)
    return stored is None or (entry.at_ms, entry.deleted_ms) > (stored.at_ms, stored.deleted_ms)


def supersede(revocations: Revocations, entry: Revocation) -> Revocation:
    """Return a new revocation, dated after the stored entry of its credential even if the clock is behind."""
    stored = find_entry(revocations, entry.kind, entry.subject)
    at_ms = max(entry.at_ms, stored.at_ms + 1 if stored else 0)
    return msgspec.structs.replace(entry, at_ms=min(at_ms, MAX_TIME_MS))


def is_certificate_revoked(revocations: Revocations, certificate: Certificate) -> bool:
    """Return whether a certificate was revoked by its serial number or by the removal of its peer."""
    if revocation_id("certificate", certificate.serial) in revocations:
        return True
    removal = revocations.get(revocation_id("peer", certificate.name)) if certificate.role == "peer" else None
    return removal is not None and certificate.issued_ms <= removal.at_ms


def with_removal(revocations: Revocations, peer: str, at_ms: int) -> dict[str, Revocation]:
    """Return the revocations after the removal of a peer."""
    return _merge(revocations, [supersede(revocations, Revocation("peer", peer, f"peer/{peer}", at_ms))])


def with_change(revocations: Revocations, change: RevocationChange) -> dict[str, Revocation] | None:
    """Return the revocations after a change, or None if there would be too many. Repeating a change has no effect."""
    deleted = set(change.delete)
    after = _merge({key: entry for key, entry in revocations.items() if key not in deleted}, change.add)
    return after if sum(map(is_credential, after.values())) <= MAX_CREDENTIALS else None


def is_credential(entry: Revocation) -> bool:
    """Return whether an entry counts towards `MAX_CREDENTIALS`."""
    return entry.kind != "peer" and not entry.deleted_ms


def _merge(revocations: Revocations, entries: Iterable[Revocation]) -> dict[str, Revocation]:
    after = dict(revocations)
    for entry in entries:
        if is_newer(after, entry):
            after.pop(revocation_id(entry.kind, entry.subject), None)
            after.pop(_tombstone_id(entry.kind, entry.subject), None)
            after[entry.id] = entry
    # Entries are evicted by their own times and not in the order of arrival, so that all shards keep the same ones.
    removals = [(entry.at_ms, key) for key, entry in after.items() if entry.kind == "peer" and not entry.deleted_ms]
    tombstones = [(entry.deleted_ms, key) for key, entry in after.items() if entry.deleted_ms]
    for _, key in sorted(removals)[:-MAX_REMOVED_PEERS] + sorted(tombstones)[:-MAX_TOMBSTONES]:
        del after[key]
    return after
