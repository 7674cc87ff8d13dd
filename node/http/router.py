"""Matches request paths to routes.

Importing a handler module registers its routes, so every such module must be imported here.
"""

# ruff: noqa: F401

from quorate.node.http import openapi
from quorate.node.http.cluster import events, health, join_tokens, members, metrics, revocations
from quorate.node.http.coordination import acquire, barriers, grants, sessions, votes
from quorate.node.http.monitoring import routes as monitoring
from quorate.node.http.resources import configs, kv, namespaces, pauses, reconciliation, rollouts, schedules
from quorate.node.http.route import ROUTES, Route
from quorate.node.http.shards import status as shards
from quorate.node.http.tasks import (
    actions,
    blobs,
    bulk,
    get,
    logs,
    outbox,
    search,
    submit,
    wait,
    workflows,
)


class Router:
    """Looks up routes by exact path first, then by path template. An endpoint without an access rule is an error."""

    def __init__(self) -> None:
        self._by_path: dict[str, dict[str, Route]] = {}
        for route in ROUTES:
            if (route.endpoint.permission is None) != route.endpoint.public:
                raise ValueError(f"endpoint {route.endpoint.name!r} must either declare a permission or be public")
            self._by_path.setdefault(route.endpoint.path, {})[route.endpoint.method] = route
        self._templates = {
            tuple("" if part.startswith("{") else part for part in path.split("/")): path
            for path in self._by_path
            if "{" in path
        }

    def find(self, path: str) -> dict[str, Route] | None:
        """Return the path's routes by method, or None if nothing matches."""
        exact = self._by_path.get(path)
        if exact is not None:
            return exact
        parts = path.split("/")
        for position in (3, 4):
            if position < len(parts) and parts[position]:
                key = (*parts[:position], "", *parts[position + 1 :])
                template = self._templates.get(key)
                if template is None and len(key) > position + 2:  # The last segment may be a second parameter.
                    template = self._templates.get((*key[:-1], ""))
                if template is not None:
                    return self._by_path[template]
        return None
