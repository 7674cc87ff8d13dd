"""The client's I/O: HTTP with failover, endpoint discovery, pagination and long polls."""
