"""What programs agree on through a cluster: locks, semaphores, elections. `client.lock("door")` begins it.

Law: everything a client holds hangs on a session that it keeps alive in the background, and is trusted only as long as
the client's own clock says that the cluster cannot have given it to another.
"""
