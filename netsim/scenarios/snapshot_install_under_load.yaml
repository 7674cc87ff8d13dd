# A follower is down until the other peers have compacted their logs. It catches up from a snapshot while requests
# continue.
name: a snapshot is installed under load
seed: 7
seconds: 9
conditions: {snapshot_entries: 30, keep_entries: 5}
load: {rate: 30, until_s: 8}
faults:
  - {at: 2, do: kill, on: [follower], for_s: 4}
