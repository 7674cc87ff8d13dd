"""macOS and Windows, simulated on Linux."""
