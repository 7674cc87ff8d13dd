# The leader can receive messages but cannot send any, so another peer must take over.
name: a one-way partition
seed: 9
seconds: 9
faults:
  - {at: 2, do: one_way, on: [leader], for_s: 4}
operations:
  - {at: 1.5, do: submit, via: leader, key: before, flow: {type: task}}
  - {at: 2.5, do: submit, via: leader, key: unheard, flow: {type: task}}
  - {at: 3.5, do: submit, via: leader, key: to-the-next, flow: {type: task}}
  - {at: 3.6, do: read, via: leader}
