"""Host facilities: clocks, time zones, resource limits, logging, garbage collection and plugin discovery."""
