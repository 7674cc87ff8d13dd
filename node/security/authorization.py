"""Decide what a principal may do. Every access decision of a peer is made by `Caller`.

Invariants:

- Permissions come from the cluster file and are checked by the peer that receives the request or runs the task. The
  state machine never sees them.
- Access is denied by default. If the cluster file lists any principal, an unlisted one gets the permissions of `"*"`,
  or no access if there is no such entry.
- A denial never names a namespace that the caller did not name itself.
"""

from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Any, Final, get_args

import msgspec

from quorate.api.endpoint import ANY_PERMISSION, Endpoint, Permission
from quorate.scheduling.model.schedules import DECLARED_SCHEDULE_PRINCIPAL

PERMISSIONS: frozenset[Permission] = frozenset(get_args(Permission))
WILDCARD_PRINCIPAL = "*"


class Permissions(msgspec.Struct, frozen=True):
    """A principal's entry in the cluster file. If `namespaces` is None, the permissions apply to all namespaces."""

    namespaces: frozenset[str] | None = None
    granted: frozenset[Permission] = PERMISSIONS


UNRESTRICTED: Final = Permissions()
UNLISTED: Final = Permissions(frozenset(), frozenset())
"""The permissions of a principal that the cluster file does not cover. It is compared by identity."""

Principals = Mapping[str, Permissions]


class AccessDeniedError(Exception):
    """A principal may not do what it requested. `field` names the part of the request that caused the denial."""

    def __init__(self, field: str, reason: str) -> None:
        self.field = field
        self.detail = f"permission denied: {reason}"
        super().__init__(self.detail)


class Caller(msgspec.Struct, frozen=True):
    """A principal and its permissions. The `check` methods raise `AccessDeniedError`."""

    principal: str
    permissions: Permissions

    @property
    def is_namespace_scoped(self) -> bool:
        return self.permissions.namespaces is not None

    def allows(self, permission: Permission, namespace: str) -> bool:
        namespaces = self.permissions.namespaces
        return permission in self.permissions.granted and (namespaces is None or namespace in namespaces)

    def check_endpoint(self, endpoint: Endpoint[Any]) -> None:
        """Check the rule that an endpoint declares. The handler of a namespaced endpoint checks the namespaces."""
        if self.permissions is UNLISTED:
            raise self._deny("principal", "is not listed under `principals` in the cluster file")
        if endpoint.public or endpoint.permission == ANY_PERMISSION:
            return
        if endpoint.permission is None:
            raise self._deny("principal", "may not call an endpoint that has no access rule")
        self.check_permission(endpoint.permission, "principal")
        if self.is_namespace_scoped and not endpoint.namespaced:
            raise self._deny("principal", "is restricted to specific namespaces, but this operation is cluster-wide")

    def check_permission(self, permission: Permission, field: str) -> None:
        """Check that the principal has a permission, regardless of the namespace."""
        granted = self.permissions.granted
        if permission not in granted and not (permission == "metrics" and "read" in granted):
            raise self._deny(field, f"needs {permission!r} (granted: {_join(self.permissions.granted)})")

    def check_namespace(self, permission: Permission, namespace: str | None, field: str = "namespace") -> None:
        """Check access to a namespace that the request names. None means all namespaces."""
        self.check_permission(permission, field)
        allowed = self.permissions.namespaces
        if allowed is None or namespace in allowed:
            return
        scope = "all namespaces; specify one" if namespace is None else f"namespace {namespace!r}"
        raise self._deny(field, f"may not {permission} in {scope} (allowed: {_join(allowed)})")

    def check_object(self, permission: Permission, namespace: str, field: str) -> None:
        """Check access to an object that the request identifies by its ID, without revealing its namespace."""
        self.check_permission(permission, field)
        if not self.allows(permission, namespace):
            allowed = _join(self.permissions.namespaces or ())
            raise self._deny(field, f"may not {permission} outside its namespaces (allowed: {allowed})")

    def check_session(self, owner: str) -> None:
        """Check that the caller opened a session. No permission gives access to the session of another principal."""
        if owner != self.principal:
            raise self._deny("session", "did not open this session")

    def check_withdrawal(self, submitter: str, namespaces: Iterable[str], field: str) -> None:
        """Check that the caller may withdraw a submission, which cancels it if another principal made it."""
        for namespace in namespaces:
            self.check_object("submit" if submitter == self.principal else "operate", namespace, field)

    def check_submission(self, namespace: str, *, existing_dependencies: bool, unique_key: bool) -> None:
        """Check a new task. The namespaces of its dependencies are checked later, against `dependency_scope`.

        A task receives the results of its dependencies, and a unique key can stand for the task of another principal.
        Both therefore need `read`, except for a dependency that is submitted together with the task.
        """
        self.check_namespace("submit", namespace)
        if existing_dependencies:
            self.check_permission("read", "after")
        if unique_key:
            self.check_permission("read", "unique_key")

    @property
    def dependency_scope(self) -> tuple[str, ...] | None:
        """The namespaces in which the dependencies of this principal's tasks must be, or None for any namespace."""
        namespaces = self.permissions.namespaces
        return None if namespaces is None else tuple(sorted(namespaces))

    def bind_digest(self, digest: bytes) -> bytes:
        """Return the request hash to store with an idempotency key.

        A repeated key returns the existing task. Without `read`, that must be the caller's own task, so the hash then
        covers the principal too.
        """
        if "read" in self.permissions.granted or not digest:
            return digest
        return blake2b(digest + self.principal.encode(), digest_size=len(digest)).digest()

    def _deny(self, field: str, reason: str) -> AccessDeniedError:
        return AccessDeniedError(field, f"principal {self.principal!r} {reason}")


def identify(principals: Principals, principal: str) -> Caller:
    """Look up a principal: a token name, a certificate identity such as `client/admin`, or `anonymous`."""
    if not principals:
        return Caller(principal, UNRESTRICTED)
    return Caller(principal, principals.get(principal) or principals.get(WILDCARD_PRINCIPAL) or UNLISTED)


def identify_task(principals: Principals, principal: str, namespace: str) -> Caller:
    """Look up the principal on whose behalf a task in `namespace` runs.

    No client submits the tasks of a schedule that is declared in code. Unless the cluster file covers their principal,
    they may use their own namespace.
    """
    caller = identify(principals, principal)
    if caller.permissions is UNLISTED and principal == DECLARED_SCHEDULE_PRINCIPAL:
        return Caller(principal, Permissions(frozenset([namespace]), frozenset(["submit", "read"])))
    return caller


def _join(names: Iterable[str]) -> str:
    return ", ".join(sorted(names)) or "none"
