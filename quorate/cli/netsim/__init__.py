"""Commands for the simulator and for fault injection into real processes."""
