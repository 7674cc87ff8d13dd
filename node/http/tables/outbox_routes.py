"""The calls about what a peer takes in while it reaches no majority."""

from typing import Final

from quorate.node.http.resources import outbox
from quorate.node.http.route import Route

OUTBOX_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "GET",
        "/v1/outbox",
        "outbox",
        "What this peer has taken in for the cluster",
        outbox.list_entries,
        (),
        outbox.OutboxInfo,
        query=("limit", "cursor"),
    ),
    Route(
        "GET",
        "/v1/outbox/{number}",
        "outbox_letter",
        "What became of a request that this peer has taken in",
        outbox.get_entry,
        (),
        outbox.OutboxEntryInfo,
    ),
    Route(
        "DELETE",
        "/v1/outbox/{number}",
        "outbox_forget",
        "Take back what still waits, or take note of what became of it",
        outbox.delete_entry,
        status=204,
        needs="submit",
    ),
)
