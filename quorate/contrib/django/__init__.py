"""Django integration: a backend for Django's Tasks API, task discovery and database connection handling.

Set `BACKEND` in the `TASKS` setting to `quorate.contrib.django.QuorateBackend`, and list `quorate.contrib.django` in
`INSTALLED_APPS` and under `modules` in the cluster file. See `quorate docs guide/django`.
"""

from quorate.contrib.django.backend import QuorateBackend, backlog, get_client
from quorate.contrib.django.discovery import discover

__all__ = ["QuorateBackend", "backlog", "discover", "get_client"]

__quorate_discover__ = discover
