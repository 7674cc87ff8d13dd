"""The soak test, which simulates new seeds and crash states."""
