"""A shop on durable workflows, and a demo that runs it on three peers while they fail. See README.md."""
