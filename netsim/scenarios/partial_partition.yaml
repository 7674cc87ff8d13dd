# Two peers cannot reach each other, but both can reach the third. The cluster keeps one leader at a time and answers
# requests.
name: a partial partition
seed: 8
seconds: 10
faults:
  - {at: 2, do: partial, on: [a], to: [b], for_s: 5}
operations:
  - {at: 3, do: submit, via: a, key: at-a, flow: {type: task}}
  - {at: 3, do: submit, via: b, key: at-b, flow: {type: task}}
  - {at: 4, do: submit, via: c, key: at-c, flow: {type: task}}
  - {at: 5, do: get, via: b, key: at-a}
  - {at: 5, do: get, via: a, key: at-b}
