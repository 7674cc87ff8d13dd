"""HTTP handlers for `/v1/tasks` and for the outbox, which accepts tasks while the peer has no quorum."""
