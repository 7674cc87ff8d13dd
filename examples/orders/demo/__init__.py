"""The demo's driver: setup, order submission, fault injection and output."""
