"""The peer's side of its workers: it assigns attempts to them, supervises them and responds to their faults."""
