name: a schedule is declared while the clock is behind
seed: 770011
seconds: 4.05
conditions: {peers: 2}
faults:
  - {at: 3.0, do: clock_jump, on: [a], for_s: 4.0, amount: -408.0}
operations:
  - {at: 3.5, do: deploy, via: b, key: declared0}
