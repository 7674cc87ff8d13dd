# A peer restarts with an empty disk after the finished tasks have left the state machine. The snapshot does not contain
# them, so the peer fetches its history from another peer.
name: a peer backfills its task history
seed: 9
seconds: 24
conditions: {snapshot_entries: 20, keep_entries: 5}
load: {rate: 2, until_s: 20}
faults:
  - {at: 20, do: wipe, on: [b], for_s: 1}
operations:
  - {at: 19, do: submit, via: a, key: late, flow: {type: task}}
