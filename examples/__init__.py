"""Example programs. Run them from a checkout with `python -m examples.<name>`."""
