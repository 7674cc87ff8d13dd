"""The I/O-free part of the client: building requests, parsing responses and making failover decisions."""
