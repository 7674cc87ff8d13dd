"""What a peer's cluster file says about the shards."""

import ssl
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from quorate.api.shards import ShardPeerInfo
from quorate.scheduling.model.shards import ShardMap


class ShardSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The default value describes a file without shards."""

    local: str = ""
    """This peer's shard."""
    map: ShardMap | None = None
    peers: Mapping[str, tuple[ShardPeerInfo, ...]] = {}
    """The listed peers of each shard."""
    tls: Callable[[], ssl.SSLContext] | None = None
    """Returns the context for HTTPS connections to other peers, or is None without TLS."""
    bootstrap: bool = False
    """Whether a new default shard may start without the shards that it cannot reach."""


UNSHARDED: Final = ShardSettings()
