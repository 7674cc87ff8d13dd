"""`/v1/shards`: reports the shard map to clients, and the recorded owners to other shards."""

from quorate.api import shards as api
from quorate.api.shards import OwnershipInfo, OwnershipQuery, ShardInfo, ShardMapInfo
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.service import HttpService


@route(api.MAP)
async def get_map(service: HttpService, request: HttpRequest) -> ShardMapInfo:
    shards, allowed = service.shards, request.caller.permissions.namespaces
    if not shards.enabled:
        return ShardMapInfo(service.peer.cluster)
    shard_map = shards.map
    namespaces: dict[str, list[str]] = {name: [] for name in shard_map.names}
    for namespace, shard in shard_map.namespaces.items():
        if allowed is None or namespace in allowed:
            namespaces[shard].append(namespace)
    found = [ShardInfo(name, shards.settings.peers.get(name, ()), names) for name, names in namespaces.items()]
    problems = shards.problems() if allowed is None else []
    version = shards.ownership.version
    return ShardMapInfo(service.peer.cluster, shards.local, shard_map.default, version, found, problems)


@route(api.OWNERSHIP)
async def get_ownership(service: HttpService, _request: HttpRequest, query: OwnershipQuery) -> OwnershipInfo:
    if not service.shards.enabled:
        return OwnershipInfo(service.peer.cluster, "", "", [], [], {})
    service.shards.ownership.suspect(query.newer_in)
    return service.shards.ownership.report()
