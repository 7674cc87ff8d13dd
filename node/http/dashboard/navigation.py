"""The entries of the dashboard's main menu."""

from typing import Any, Final, NamedTuple

from quorate.api import breakers, cluster, locks, queues, reconciliation, schedules, tasks
from quorate.api.endpoint import Endpoint


class MenuEntry(NamedTuple):
    """A link in the menu. It is shown to visitors who may call `endpoint`. `icon` is the data of a 16 x 16 SVG path."""

    page: str
    label: str
    endpoint: Endpoint[Any]
    icon: str


MENU: Final = {
    "Work": [
        MenuEntry("overview", "Overview", cluster.STATUS, "M1.5 8.5h3l2-5.5 3 10 2-4.5h3"),
        MenuEntry("tasks", "Tasks", tasks.LIST, "M5.5 4h9M5.5 8h9M5.5 12h9M2 4h.5M2 8h.5M2 12h.5"),
        MenuEntry("queues", "Queues", queues.LIST, "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3"),
        MenuEntry("schedules", "Schedules", schedules.LIST, "M14 8A6 6 0 1 1 2 8a6 6 0 0 1 12 0zM8 4.5V8l2.5 1.5"),
    ],
    "Coordination": [
        MenuEntry("locks", "Locks and barriers", locks.LIST, "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2M8 10v1"),
        MenuEntry("breakers", "Breakers", breakers.LIST, "M9 1.5 3 9h4.5L7 14.5 13 7H8.5z"),
    ],
    "Operations": [
        MenuEntry(
            "cluster", "Cluster", cluster.ACTIVITY, "M2.5 2.5h11v4.5h-11zM2.5 9h11v4.5h-11zM5 4.75h.1M5 11.25h.1"
        ),
        MenuEntry(
            "reconciliation", "Reconciliation", reconciliation.LIST_CONFLICTS, "M3 2v2l5 5v5M13 2v2L8 9M6 12l2 2 2-2"
        ),
    ],
}
"""The entries by section, in display order."""
