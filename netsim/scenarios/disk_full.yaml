# While its disk is full, the leader rejects submissions and accepted tasks keep running. It accepts submissions again
# when space is available.
name: the leader's disk is full
seed: 11
seconds: 9
faults:
  - {at: 2, do: disk_full, on: [leader], for_s: 3, amount: floor}
operations:
  - {at: 1.5, do: submit, via: leader, key: before, flow: {type: task, run_s: 1}}
  - {at: 2.5, do: submit, via: leader, key: too-full, flow: {type: task}}
  - {at: 3, do: get, via: leader, key: before}
  - {at: 6, do: submit, via: leader, key: space-again, flow: {type: task}}
