"""Call a handler: convert its arguments, capture its output, interrupt it, and turn its end into an outcome.

Workers, the workflow runtime and the test fixture all use this package.
"""
