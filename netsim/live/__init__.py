"""Chaos testing with real processes, sockets and disks.

Invariants:
- The seed determines only the fault schedule. Real time and thread scheduling make each run different.
- Peers are started through the public CLI and controlled only through signals, TCP, files and HTTP.
- No process, port or resource limit outlives the run. The run directory is kept only on request.
- Checks are black-box. They use the clients' responses, an append-only record of handler runs, and each peer's final
  state.
"""
