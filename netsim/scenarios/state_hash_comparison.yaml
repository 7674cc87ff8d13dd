# Peers compare state hashes about once a second. Neither a restart nor a snapshot install causes a false report of
# divergence.
name: peers compare their state hashes
seed: 3
seconds: 12
conditions: {snapshot_entries: 200, keep_entries: 20}
load: {rate: 100}
faults:
  - {at: 3, do: kill, on: [follower], for_s: 4}
  - {at: 8.5, do: kill, on: [leader], for_s: 1}
