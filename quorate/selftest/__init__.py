"""Check that this installation writes the same journals, files and names as every other release.

This package is private. A peer runs `python -m quorate.selftest` before it opens a data directory that another
installation has used.
"""
