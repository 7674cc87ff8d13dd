"""The logs of the attempts that ran on this peer, and the exchange of logs and progress with other peers.

Workers write the files that `files` defines. The peer limits their total size and reads them in `store`, and serves
them to other peers in `exchange`. This package imports nothing itself, so that a worker loads only `files`.

Invariant: a log line never enters the Raft log, and reaches the peer's event loop only when a caller asks for it.
"""
