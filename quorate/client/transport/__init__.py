"""The client's I/O: HTTP and channels with failover, endpoint discovery, pagination and long polls."""
