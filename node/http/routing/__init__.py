"""Decides which shard serves a request, and forwards the request if that is not this peer's shard."""
