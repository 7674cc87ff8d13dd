# A partitioned peer accepts tasks into its outbox and runs those that allow offline execution. After the partition
# heals, the cluster imports them and keeps one result for the task that ran on both sides.
name: a partitioned peer runs tasks offline
seed: 4
seconds: 16
faults:
  - {at: 3, do: partition, on: [follower], for_s: 9}
operations:
  - {at: 2, do: submit, via: any, key: before, flow: {type: task}}
  - {at: 7, do: submit_outbox, via: a, key: bread, params: {type: outbox}}
  - {at: 7.1, do: submit_outbox, via: b, key: bread, params: {type: outbox}}
  - {at: 7.2, do: submit_outbox, via: c, key: bread, params: {type: outbox}}
  - {at: 8, do: submit_outbox, via: a, key: cake, params: {type: outbox, run_offline: false}}
  - {at: 8.1, do: submit_outbox, via: b, key: tea, params: {type: outbox, run_offline: false}}
  - {at: 8.2, do: submit_outbox, via: c, key: milk, params: {type: outbox, run_offline: false}}
