"""Render the trace of a run as a text transcript or as a self-contained HTML page."""
