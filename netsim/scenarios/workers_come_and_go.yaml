# Only workers run the application. The first is stopped and leaves at once. The second is killed, and the third is cut
# off. The leader removes both, and the third joins again under a new ID when it can reach the cluster.
name: workers come and go
seed: 1
seconds: 12
conditions: {workers: 3, only_workers_run_tasks: true, session_ttl_s: 2}
faults:
  - {at: 4, do: partition, on: [w3], for_s: 7}
operations:
  - {at: 2.5, do: stop_worker, key: w1}
  - {at: 3.5, do: submit, key: order-1, flow: {type: task, run_s: 1}}
  - {at: 4, do: kill_worker, key: w2}
  - {at: 7, do: start_worker, key: w1}
