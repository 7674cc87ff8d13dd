"""The runtime of a real (not simulated) peer: event loop, sockets, TLS, disk, SQLite, threads, HTTP and configuration.

This package passes external input to `consensus.Peer`, calls its `step()` method and performs the I/O that it requests.

Invariants:
- This layer makes no decisions about tasks or the cluster. Logic that needs no socket, disk or thread belongs in
  `consensus`, where the simulator also runs it.
- This package never imports the simulator (`netsim`). Only the `server` module wires the components together.
"""
