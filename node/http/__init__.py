"""The HTTP server that every peer runs, built on aiohttp.

`quorate.api` declares the endpoints, and the subpackages implement them. A handler validates the request, calls the
peer through `gateway.PeerGateway` and renders the result. It makes no scheduling decisions.

Invariant: invalid input is rejected with an error that names the field, and never reaches the Raft log.
"""

from quorate.node.http.server import HttpServer, create_server
from quorate.node.http.settings import HistoryList, HttpLimits, HttpSettings

__all__ = ["HistoryList", "HttpLimits", "HttpServer", "HttpSettings", "create_server"]
