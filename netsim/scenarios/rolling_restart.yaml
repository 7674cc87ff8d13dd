# The peers are killed and restarted one at a time, as during an upgrade. The cluster keeps serving requests and loses
# nothing.
name: a rolling restart
seed: 14
seconds: 10
faults:
  - {at: 2, do: rolling_restart, for_s: 6, amount: 1}
operations:
  - {at: 1.9, do: submit, via: a, key: long, flow: {type: task, run_s: 1.5}}
  - {at: 2.5, do: submit, key: first, flow: {type: task}}
  - {at: 4.5, do: submit, key: second, flow: {type: task}}
  - {at: 6.5, do: submit, key: third, flow: {type: task}}
  - {at: 9, do: get, key: first}
