"""The runtime of a real peer: event loop, sockets, TLS, disk, SQLite, threads, HTTP and configuration.

This package turns external input into steps of `consensus.Peer` and performs the I/O that the peer requests.

Invariants:
- This layer makes no decisions about tasks or the cluster. Logic that needs no socket, disk or thread belongs in
  `consensus`, where the simulator also runs it.
- It never imports `netsim`, and only `server` wires the components together.
"""
