# The only voter promotes a learner while it is still flushing an earlier entry, which needs no other disk.
name: promoted during a flush
seed: 4
seconds: 2.5
conditions: {peers: 2, spares: 1, flush_s: [0.02, 0.08]}
load: {rate: 20.0}
faults:
  - {at: 1.5, do: member, on: [b], amount: voter}
