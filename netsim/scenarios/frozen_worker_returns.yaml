# A peer freezes for longer than its session TTL while it runs a task. Another peer runs the task again. When the first
# peer resumes, its result is rejected because its fencing token is stale.
name: a frozen worker resumes after its lease has expired
seed: 6
seconds: 22
faults:
  - {at: 2.1, do: freeze, on: [a], for_s: 14}
operations:
  - {at: 2, do: submit, via: a, key: long, flow: {type: task, run_s: 1.5}}
  - {at: 2, do: submit, via: a, key: longer, flow: {type: task, run_s: 1.8}}
  - {at: 20, do: get, via: b, key: long}
