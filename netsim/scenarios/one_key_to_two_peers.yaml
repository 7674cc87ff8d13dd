# The same submission goes to two peers at once, and later to the third. All three return the same task.
name: one submission is sent to several peers
seed: 15
seconds: 6
faults:
  - {at: 2.0005, do: drop, on: [leader]}
operations:
  - {at: 2, do: submit, via: a, key: once, flow: {type: task, run_s: 0.1}}
  - {at: 2, do: submit, via: b, key: once, flow: {type: task, run_s: 0.1}}
  - {at: 3, do: submit, via: c, key: once, flow: {type: task, run_s: 0.1}}
  - {at: 4, do: get, via: b, key: once}
