"""Benchmarks of a local three-peer cluster, reported together with the host's capacity."""
