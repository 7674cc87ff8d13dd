"""What a principal may do, and in which namespaces.

Laws: rights stand in the cluster file and are looked up by the peer that is asked, or that runs the task; `apply` never
knows of them. Whoever is not named there has the rights under `"*"`, and all of them where there is no `"*"`.
"""

from collections.abc import Mapping
from typing import Literal, get_args

import msgspec

Permission = Literal["submit", "read", "operate", "admin"]
"""submit: new tasks and kept values. read: look at anything. operate: what changes tasks that are there (cancel, retry,
pause ...). admin: the cluster itself."""
PERMISSIONS: frozenset[Permission] = frozenset(get_args(Permission))
WILDCARD_PRINCIPAL = "*"


class Permissions(msgspec.Struct, frozen=True):
    """namespaces: None for all of them."""

    namespaces: frozenset[str] | None = None
    granted: frozenset[Permission] = PERMISSIONS

    @property
    def is_namespace_scoped(self) -> bool:
        return self.namespaces is not None

    def denial_reason(self, principal: str, verb: Permission, namespace: str | None = None) -> str:
        """Why not, in words that name the right; "" if it may. namespace: None where no single one is meant."""
        if verb not in self.granted:
            return (
                f"principal {principal!r} has not the right `{verb}`, only {', '.join(sorted(self.granted)) or 'none'}"
            )
        if self.namespaces is not None and namespace is not None and namespace not in self.namespaces:
            own = ", ".join(sorted(self.namespaces)) or "none"
            return f"principal {principal!r} may not {verb} in namespace {namespace!r}, only in {own}"
        return ""


UNRESTRICTED = Permissions()
Principals = Mapping[str, Permissions]


def permissions_for(principals: Principals, principal: str) -> Permissions:
    """principal: as in `Task.principal`: the name of a token, `client/admin` of a certificate, `anonymous`."""
    return principals.get(principal) or principals.get(WILDCARD_PRINCIPAL) or UNRESTRICTED
