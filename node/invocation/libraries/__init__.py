"""Give each attempt its own copy of the state that popular libraries keep for a thread or a request."""
