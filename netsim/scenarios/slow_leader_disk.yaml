# Every flush on the leader takes one extra second. Writes slow down, but none is lost. Reads need no flush and stay
# fast.
name: the leader's disk is slow
seed: 12
seconds: 9
faults:
  - {at: 2, do: disk_slow, on: [leader], for_s: 4, amount: 1}
operations:
  - {at: 1.5, do: submit, via: a, key: before, flow: {type: task}}
  - {at: 3, do: submit, via: leader, key: to-the-leader, flow: {type: task}}
  - {at: 3, do: submit, via: follower, key: to-a-follower, flow: {type: task}}
  - {at: 4, do: read, via: leader}
