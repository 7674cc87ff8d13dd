# Peer b loses power after it has synced and renamed a snapshot, but before that batch is reported as flushed.
name: raft 146798981
seed: 146798981
seconds: 2.625
conditions: {session_ttl_s: 1.0, snapshot_entries: 8, keep_entries: 1, raft_only: true}
faults:
  - {at: 1.0, do: partition, on: [b], for_s: 1.4}
  - {at: 1.0, do: restart_alone, when: install.rename}
  - {at: 2.0, do: transfer}
