"""The soak test, which simulates new seeds and crash states and accumulates the results."""
