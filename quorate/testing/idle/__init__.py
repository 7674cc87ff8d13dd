"""Skip the virtual time in which a simulated cluster only waits for a timer."""
