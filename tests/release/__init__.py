"""Checks of the package as users install it: the public API, the supported versions and the release checklist."""
