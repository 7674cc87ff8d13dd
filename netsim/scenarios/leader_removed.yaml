# The leader is removed from the cluster under load and transfers leadership. Later it is added again, catches up and
# becomes a voter.
name: the leader is removed and added again
seed: 3
seconds: 12
load: {rate: 10}
faults:
  - {at: 3, do: member, on: [leader], amount: out}
  - {at: 7, do: member, on: [a, b, c], amount: voter}
