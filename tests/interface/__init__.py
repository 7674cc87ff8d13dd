"""Compatibility of the HTTP interface between releases."""
