"""Client writes: task submissions, manual retries and session keepalives."""
