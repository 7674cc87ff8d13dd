name: the clocks are set back to a time before a declared schedule existed
seed: 770011
seconds: 4.05
faults:
  - {at: 3.0, do: clock_jump, on: [a], for_s: 4.0, amount: -408.0}
  - {at: 3.6, do: clock_jump, on: [leader], for_s: 1.0, amount: -821.0}
operations:
  - {at: 2.0, do: deploy, via: c, key: declared0}
