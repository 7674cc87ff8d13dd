"""Validates API requests and converts them to log commands.

The HTTP server, task handlers and `quorate.testing` share this package, so all three accept the same input. It performs
no I/O and does not depend on the HTTP server.
"""
