# A connection is reset and reopened. Frames from the old connection arrive late, among those of the new one.
name: stale frames arrive after a reconnect
seed: 13
seconds: 7
conditions: {delay_s: [0.001, 0.02]}
faults:
  - {at: 2, do: stale_frames, on: [leader], amount: 0.4}
  - {at: 2.1, do: stale_frames, on: [follower], to: [leader], amount: 0.6}
  - {at: 3, do: stale_frames, on: [leader], amount: 0.2}
operations:
  - {at: 2.05, do: submit, via: leader, key: one, flow: {type: task}}
  - {at: 2.2, do: submit, via: follower, key: two, flow: {type: task}}
  - {at: 3.1, do: submit, via: leader, key: three, flow: {type: parallel, parts: [{type: task}, {type: task}]}}
  - {at: 4, do: get, key: one}
