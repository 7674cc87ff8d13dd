# A peer restarts with an empty disk and its old ID. It copies the state from the other peers and does not vote until
# the majority has readmitted it.
name: a disk is replaced with an empty one
seed: 5
seconds: 10
conditions: {snapshot_entries: 20, keep_entries: 5}
load: {rate: 12, until_s: 4}
faults:
  - {at: 4.5, do: wipe, on: [follower], for_s: 1}
  - {at: 7, do: transfer}
operations:
  - {at: 9, do: submit, via: a, key: after, flow: {type: task}}
