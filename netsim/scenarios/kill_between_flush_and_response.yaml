# The leader flushes a submission and is killed before it responds. The outcome is unknown to the client, which retries.
# Only one task is created.
name: kill -9 between flush and response
seed: 2
seconds: 7
faults:
  - {at: 2.9999, do: kill_at, on: [leader], for_s: 2, amount: flush.done}
operations:
  - {at: 2, do: submit, via: leader, key: before, flow: {type: task}}
  - {at: 3, do: submit, via: leader, key: unanswered, flow: {type: task}}
  - {at: 5, do: get, via: any, key: unanswered}
