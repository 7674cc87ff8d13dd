"""Durable writes to the data directory, its lock, and pluggable storage backends."""
