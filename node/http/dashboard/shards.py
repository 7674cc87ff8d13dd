"""Runs a page or an action of the dashboard in a sharded cluster.

Invariant: a page contacts another shard only if it shows that shard, and waits at most two seconds for one that is
unreachable.
"""

import asyncio
from dataclasses import replace
from typing import Final, cast

from quorate.api import cluster
from quorate.node.admission.errors import invalid_field
from quorate.node.http.dashboard.page import HANDLERS, PageRequest, Redirect, View
from quorate.node.http.service import HttpService
from quorate.node.http.shards.status import fetch_status
from quorate.scheduling.model.shards import ShardMap

MERGED_PAGES: Final = frozenset({"tasks", "queues", "schedules"})
"""The pages that list the items of all shards unless the visitor selects one."""
_SHARD_TABLE_PAGES: Final = frozenset({"overview", "cluster"})
_BULK_ACTIONS: Final = frozenset({"confirm-tasks", "change-tasks"})
_ROUTED_BY_ID: Final = frozenset({"task", "change-task"})


class ShardPages:
    """Selects the shard of a page, and adds the other shards to the variables that all pages share."""

    def __init__(self, service: HttpService) -> None:
        self._service = service
        # Only the default shard knows its unassigned namespaces. Remembering them saves a request on most pages.
        self._seen_namespaces: set[str] = set()

    async def run(self, method: str, name: str, request: PageRequest, frame: dict[str, object]) -> View | Redirect:
        shard_map, is_scoped = self._service.shards.map, request.caller.is_namespace_scoped
        request = replace(request, shard=_select_shard(name, request, shard_map))
        try:
            if name not in _SHARD_TABLE_PAGES and (request.shard or name not in MERGED_PAGES):
                return await self._run_handler(method, name, request, frame)
            result, status = await asyncio.gather(
                self._run_handler(method, name, request, frame), request.api.get(cluster.STATUS)
            )
            frame["shards"] = status.shards
            if not is_scoped:
                self._seen_namespaces = {namespace for shard in status.shards for namespace in shard.namespaces}
            return result
        finally:
            if not is_scoped:
                local = cast(list[str], frame["namespaces"])
                frame["namespaces"] = sorted({*local, *shard_map.namespaces, *self._seen_namespaces})

    async def _run_handler(
        self, method: str, name: str, request: PageRequest, frame: dict[str, object]
    ) -> View | Redirect:
        frame["request"] = request = replace(request, api=request.api.for_shard(request.shard))
        if request.shard not in ("", request.cluster.shard):
            if (await fetch_status(self._service, request.shard)).state == "unreachable":
                notice = f"Shard {request.shard} is unreachable. Nothing was changed."
                return View("unreachable.html") if method == "GET" else Redirect(request.back, notice, failed=True)
            frame["request"] = request = replace(request, cluster=await request.api.get(cluster.STATUS))
        return await HANDLERS[method, name](request)


def _select_shard(name: str, request: PageRequest, shard_map: ShardMap) -> str:
    if name in _ROUTED_BY_ID:
        return shard_map.shard_of_id(request.require("id")) or ""
    of_schedule = request.query.get("schedule", "").partition("/")[0]
    if namespace := request.form.get("namespace") or request.namespace or of_schedule:
        # The error page for a foreign namespace must not reveal its shard.
        allowed = request.caller.permissions.namespaces
        return shard_map.shard_of(namespace) if allowed is None or namespace in allowed else request.cluster.shard
    if related := request.query.get("parent") or request.query.get("root"):
        return shard_map.shard_of_id(related) or ""
    shard = request.query.get("shard", "" if name in MERGED_PAGES | _BULK_ACTIONS else request.cluster.shard)
    if shard and shard not in shard_map.names:
        raise invalid_field("shard", f"this cluster has no shard {shard[:64]!r}")
    return shard
