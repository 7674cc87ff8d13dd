"""The dashboard at `/ui/`: HTML pages that the peer renders from its own HTTP API.

The server imports this package on the first request for a page, so a peer that nobody looks at does not load it.

Invariants:
- A page gets its data and performs its actions only through API requests with the visitor's credentials. The dashboard
  therefore has no access rules of its own.
- Every URL is relative and directly below `/ui/`, so the dashboard works behind any path prefix.
- Templates escape all values, and the content security policy forbids inline scripts and styles.
"""

from quorate.node.http.dashboard import pages
from quorate.node.http.dashboard.app import Dashboard

__all__ = ["Dashboard", "pages"]
