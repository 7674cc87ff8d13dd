"""The logs of the attempts that ran on this peer, and the exchange of logs and progress with other peers.

Workers write the files that `files` defines. The peer limits their total size and serves them in `store`. A temporary
peer also copies them to a permanent one in `copier`. This package imports nothing itself, so that a worker loads only
`files`.

Invariant: a log line never enters the Raft log, and reaches the peer's event loop only to be read or copied.
"""
