# Every acknowledged task survives a simultaneous power loss on all hosts.
name: all peers lose power
seed: 3
seconds: 8
conditions: {flush_s: [0.002, 0.02]}
faults:
  - {at: 3, do: power_all, for_s: 1}
operations:
  - {at: 2, do: submit, via: a, key: early, flow: {type: task, run_s: 0.2}}
  - {at: 2.9, do: submit, via: b, key: late, flow: {type: sequence, parts: [{type: task}, {type: task}]}}
  - {at: 2.995, do: submit, via: c, key: on-its-way, flow: {type: task}}
  - {at: 6, do: get, key: early}
  - {at: 6, do: get, key: late}
