"""The code that runs in a worker process. An embedded peer runs the same `AttemptRunner` in its own process."""
