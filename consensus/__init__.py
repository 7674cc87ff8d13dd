"""The I/O-free core of a peer: Raft, the replicated state machine and the logic around them.

Start with `peer.py`. `DESIGN.md` describes the packages and how they interact.

Invariants:

- `Peer` is driven from outside and uses injected interfaces (ports) for the clock, network, disk and workers. It has no
  event loop, thread or socket, so the simulator runs the production code.
- Only `apply` changes the replicated state. It is total and deterministic: the same entries produce the same state on
  every peer, and no entry can make it raise.
- No other layer imports PySyncObj.
"""
