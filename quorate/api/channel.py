"""`/v1/channel`: a WebSocket that carries the most frequent requests, and on which a peer pushes results.

The protocol is private, but clients and peers of adjacent releases must understand each other during an upgrade.

- Every message is one JSON object. A peer answers the requests of a channel one at a time and in order.
- If a channel closes before a response has arrived, the outcome of the request is unknown.
- A pushed result is only a shortcut. Only a request for the task reports a failure, or reveals a frozen peer.
"""

from typing import Final

import msgspec

from quorate.api import tasks, workflows
from quorate.api.endpoint import ANY_PERMISSION, read_local

MAX_REQUEST_BYTES: Final = 128 * 1024
"""The size limit of a client's message. A larger request uses HTTP."""
ABSENT: Final = msgspec.Raw()
"""The value of a JSON field that a message omits."""


class ChannelRequest(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """A request, which has the credentials with which the channel was opened.

    Attributes:
        method: HTTP method.
        target: Path and query, percent-encoded.
        headers: Request headers that the operation supports.
        body: Request body.
        watch: Whether the peer should push the result of the task that this request submits or signals.
    """

    method: str
    target: str
    headers: dict[str, str] = {}
    body: msgspec.Raw = ABSENT
    watch: bool = False


class ChannelResponse(msgspec.Struct, tag="response", omit_defaults=True):
    """The response to the oldest request that has none yet.

    Attributes:
        status: HTTP status.
        headers: Response headers.
        body: Response body.
        watching: ID of the task for which a `ChannelResult` will follow, unless the channel closes first.
    """

    status: int
    headers: dict[str, str]
    body: msgspec.Raw = ABSENT
    watching: str = ""


class ChannelResult(msgspec.Struct, tag="result", omit_defaults=True):
    """The end of a watch.

    Attributes:
        id: Task ID.
        task: The task if it has succeeded, without its arguments if they are large. If this field is absent, the
            client must request the task.
    """

    id: str
    task: msgspec.Raw = ABSENT


OPEN: Final = read_local(
    "/v1/channel",
    "channel",
    "Open a WebSocket for the private protocol of Quorate's own clients",
    bytes,
    permission=ANY_PERMISSION,
    status=101,
    response_headers=("Upgrade", "Sec-WebSocket-Accept"),
)
OPERATIONS: Final = frozenset(
    endpoint.name for endpoint in (tasks.SUBMIT, tasks.GET, workflows.SIGNAL, workflows.UPDATE)
)
"""The names of the operations that a channel carries."""
