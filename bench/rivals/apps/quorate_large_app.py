"""The Quorate application together with the large one. A peer rejects a module that brings no handlers."""

from bench.rivals.apps import large, quorate_app  # noqa: F401
