"""Django integration: a backend for Django's Tasks API, task discovery and database connection handling.

Set `BACKEND` in the `TASKS` setting to `quorate.contrib.django.QuorateBackend`, and list `quorate.contrib.django` under
`modules` in the cluster file. See docs/guide/django.md.
"""

from quorate.contrib.django.backend import QuorateBackend, get_client, submit_on_commit
from quorate.contrib.django.discovery import discover

__all__ = ["QuorateBackend", "discover", "get_client", "submit_on_commit"]

__quorate_discover__ = discover
