"""Options, output formatting and error handling shared by all commands."""
