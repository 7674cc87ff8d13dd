"""Permissions and namespace restrictions of principals.

Invariants:
- Permissions come from the cluster file and are checked by the peer that receives the request or runs the task. The
  state machine never sees them.
- An unlisted principal gets the permissions of `"*"`, or all permissions if there is no such entry.
"""

from collections.abc import Mapping
from typing import get_args

import msgspec

from quorate.api.endpoint import Permission

PERMISSIONS: frozenset[Permission] = frozenset(get_args(Permission))
WILDCARD_PRINCIPAL = "*"


class Permissions(msgspec.Struct, frozen=True):
    """A principal's permissions. If `namespaces` is None, they apply to all namespaces."""

    namespaces: frozenset[str] | None = None
    granted: frozenset[Permission] = PERMISSIONS

    @property
    def is_namespace_scoped(self) -> bool:
        return self.namespaces is not None

    def denial_reason(self, principal: str, permission: Permission, namespace: str | None = None) -> str:
        """Return an error message if access is denied, or "" if it is allowed.

        If `namespace` is None, only the permission is checked, and namespace restrictions are ignored.
        """
        if permission not in self.granted:
            return (
                f"permission denied: principal {principal!r} needs {permission!r} (granted: "
                f"{', '.join(sorted(self.granted)) or 'none'})"
            )
        if self.namespaces is not None and namespace is not None and namespace not in self.namespaces:
            allowed = ", ".join(sorted(self.namespaces)) or "none"
            return (
                f"permission denied: principal {principal!r} may not {permission} in namespace {namespace!r} "
                f"(allowed: {allowed})"
            )
        return ""


UNRESTRICTED = Permissions()
Principals = Mapping[str, Permissions]


def permissions_for(principals: Principals, principal: str) -> Permissions:
    """Look up a principal: a token name, a certificate identity such as `client/admin`, or `anonymous`."""
    return principals.get(principal) or principals.get(WILDCARD_PRINCIPAL) or UNRESTRICTED
