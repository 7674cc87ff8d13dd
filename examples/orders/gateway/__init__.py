"""A simulated, unreliable payment gateway and its client."""
