# A partitioned leader still considers itself the leader for a while, but it can neither commit nor serve reads. It
# follows the new leader when the partition heals.
name: the old leader returns
seed: 4
seconds: 12
faults:
  - {at: 2, do: partition, on: [leader], for_s: 6}
operations:
  - {at: 1.5, do: submit, via: leader, key: before, flow: {type: task}}
  - {at: 2.2, do: submit, via: a, key: at-a, flow: {type: task}}
  - {at: 2.2, do: submit, via: b, key: at-b, flow: {type: task}}
  - {at: 2.2, do: submit, via: c, key: at-c, flow: {type: task}}
  - {at: 2.4, do: read, via: a}
  - {at: 2.4, do: read, via: b}
  - {at: 2.4, do: read, via: c}
  - {at: 10, do: get, via: leader, key: before}
