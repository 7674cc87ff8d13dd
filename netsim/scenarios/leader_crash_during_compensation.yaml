# A saga fails at its third step, and the leader is killed while the second step is being compensated. The remaining
# compensations still run.
name: the leader crashes while a saga compensates
seed: 3
seconds: 10
faults:
  - {at: 4.35, do: kill, on: [leader], for_s: 3}
operations:
  - at: 3
    do: group
    key: trip
    params:
      type: group
      mode: saga
      steps:
        - {run_s: 0.3, compensation_failures: 0}
        - {run_s: 0.5, compensation_failures: 0}
        - {run_s: 0.1, failures: 9, compensation_failures: 0}
