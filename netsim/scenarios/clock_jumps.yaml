# The leader's wall clock jumps one hour ahead, and another peer's jumps one hour back. Leases do not depend on wall
# clocks, so no attempt is lost. The leader transfers leadership instead of writing wrong timestamps.
name: wall clocks jump by an hour
seed: 10
seconds: 10
faults:
  - {at: 2, do: clock_jump, on: [leader], for_s: 6, amount: 3600}
  - {at: 3, do: clock_jump, on: [c], for_s: 4, amount: -3600}
operations:
  - {at: 1.5, do: submit, via: a, key: work-a, flow: {type: task, run_s: 1.5}}
  - {at: 1.5, do: submit, via: b, key: work-b, flow: {type: task, run_s: 1.5}}
  - {at: 4, do: submit, via: c, key: work-c, flow: {type: task, failures: 1}}
