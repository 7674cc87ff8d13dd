"""Checks that the page of limits lists every bound with its true value."""
