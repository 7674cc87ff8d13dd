"""Rules for where a task runs: constraints, resources, scores and strategies."""
