"""Deterministic simulation of whole Quorate clusters under injected faults.

Time, the network, disks and handlers are simulated. The peers are the production `Peer` objects, driven through the
same I/O interfaces (ports) that the `node` package implements for real servers.

Invariants:
- A run depends only on its scenario and seed.
- This package never imports `node`, and no production code depends on it.
"""
