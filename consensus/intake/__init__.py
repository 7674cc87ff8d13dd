"""Client writes: task and group submissions, manual retries and session keepalives."""
