# The leader receives a submission and is partitioned before it can replicate it. The client gets an unknown outcome and
# retries with the same idempotency key. Only one task is created.
name: the leader is partitioned during a request
seed: 1
seconds: 8
faults:
  - {at: 3.00005, do: partition, on: [leader], for_s: 4}
operations:
  - {at: 2, do: submit, via: leader, key: before, flow: {type: task}}
  - {at: 3, do: submit, via: leader, key: taken-along, flow: {type: task}}
  - {at: 3.2, do: read, via: leader}
  - {at: 5, do: submit, via: leader, key: meanwhile, flow: {type: task}}
