# A follower's own snapshot becomes durable just after it has installed a newer one. An erasure follows.
name: staged-batches 20
seed: 20
seconds: 4.86
conditions: {delay_s: [0.005, 0.04], step_delay_s: 0.00269, snapshot_entries: 34, keep_entries: 3, atomic_tasks: 1, segment_bytes: 40260, tombstone_bytes: 4000}
faults:
  - {at: 3.2847, do: stall, on: [a], to: [b], for_s: 1.223}
  - {at: 4.3596, do: one_way, on: [leader], to: [b], for_s: 0.924}
operations:
  - {at: 0.2336, do: submit, via: c, key: k1, flow: {type: task, run_s: 0.1698, failures: 5, namespace: tenant-3, priority: 10, options: {throttle: both, concurrency: 3, per_second: 6, failure_handler: true, failure_handler_failures: 1}}}
  - {at: 0.2336, do: submit, via: a, key: k1, flow: {type: task, run_s: 0.1698, failures: 5, namespace: tenant-3, priority: 10, options: {throttle: both, concurrency: 3, per_second: 6, failure_handler: true, failure_handler_failures: 1}}}
  - {at: 0.3942, do: submit, via: c, key: k2, flow: {type: task, run_s: 0.0875, needs_success: true, namespace: tenant-1, priority: 10, options: {queue: urgent}}}
  - {at: 0.72, do: read, via: b}
  - {at: 0.921, do: submit, via: c, key: k3, flow: {type: task, run_s: 0.1962, namespace: tenant-2, priority: 20, script: {staged_tasks: 1, generations: 2}}}
  - {at: 1.0491, do: submit, via: b, key: k4, flow: {type: parallel, parts: [{type: task, run_s: 0.0492, needs_success: true, namespace: tenant-2, priority: 10, options: {failure_handler: true, failure_handler_failures: 2}}, {type: task, run_s: 0.1078, namespace: tenant-2, script: {checkpoints: 1}}]}}
  - {at: 1.5117, do: submit, via: b, key: k5, flow: {type: task, run_s: 0.0855, needs_success: true, namespace: tenant-2, options: {queue: urgent, failure_handler: true}}}
  - {at: 1.6288, do: submit, via: c, key: k6, flow: {type: task, run_s: 0.0222, priority: 10, options: {throttle: two-at-once, concurrency: 2}, script: {staged_tasks: 2, stage_invalid: true}}}
  - {at: 1.7309, do: retry, via: a, key: k6}
  - {at: 1.7835, do: submit, via: c, key: k7, flow: {type: task, run_s: 0.1123, namespace: tenant-1, script: {staged_tasks: 1, loses_worker: true, generations: 2}}}
  - {at: 1.9259, do: submit, via: b, key: k8, flow: {type: sequence, parts: [{type: parallel, parts: [{type: parallel, parts: [{type: task, run_s: 0.1752, failures: 1, namespace: tenant-1, script: {}}, {type: task, run_s: 0.0777, namespace: tenant-1, script: {checkpoints: 3, snoozes: 2, staged_tasks: 1, loses_worker: true}}, {type: task, run_s: 0.094, needs_success: true, namespace: tenant-1, priority: 10, options: {throttle: three-a-second, per_second: 3, deadline_s: 1.254, at_deadline: cancel, expires_s: 0.496}, script: {staged_tasks: 1, generations: 2}}]}, {type: parallel, parts: [{type: task, run_s: 0.1396, failures: 5, needs_success: true, namespace: tenant-1, script: {checkpoints: 3, staged_tasks: 1}}, {type: task, run_s: 0.0923, namespace: tenant-1, priority: 10, options: {queue: urgent, throttle: three-a-second, per_second: 3}}]}]}, {type: task, run_s: 0.0194, needs_success: true, namespace: tenant-1, priority: 10, options: {queue: urgent, throttle: both, concurrency: 3, per_second: 6}}, {type: parallel, parts: [{type: parallel, parts: [{type: task, run_s: 0.1269, needs_success: true, namespace: tenant-1, priority: 20, options: {queue: urgent, deadline_s: 1.592, expires_s: 0.381, failure_handler: true}}, {type: task, run_s: 0.0676, needs_success: true, namespace: tenant-1, priority: 20, options: {throttle: both, concurrency: 3, per_second: 6, deadline_s: 1.964, at_deadline: cancel}}]}]}]}}
  - {at: 2.0465, do: submit, via: c, key: k9, flow: {type: task, run_s: 0.0432, namespace: tenant-3, priority: 10, options: {}}}
  - {at: 3.8081, do: submit, via: a, key: k24, flow: {type: sequence, parts: [{type: task, run_s: 0.194, failures: 3, priority: 20, options: {failure_handler: true, failure_handler_failures: 2}}]}}
  - {at: 4.0904, do: submit, via: a, key: k25, flow: {type: parallel, parts: [{type: parallel, parts: [{type: task, run_s: 0.1012, needs_success: true, namespace: tenant-3, priority: 20, options: {}}, {type: sequence, parts: [{type: task, run_s: 0.0142, needs_success: true, namespace: tenant-3, priority: 10, options: {throttle: both, concurrency: 3, per_second: 6, deadline_s: 0.686, at_deadline: cancel, expires_s: 0.481}}, {type: task, run_s: 0.0113, failures: 4, needs_success: true, namespace: tenant-3, priority: 10, options: {queue: urgent}}]}]}, {type: parallel, parts: [{type: sequence, parts: [{type: task, run_s: 0.1493, namespace: tenant-3, priority: 10, options: {queue: urgent, throttle: three-a-second, per_second: 3, deadline_s: 1.072}}, {type: task, run_s: 0.0394, failures: 1, needs_success: true, namespace: tenant-3, priority: 20, script: {checkpoints: 1}}, {type: task, run_s: 0.1428, needs_success: true, namespace: tenant-3, options: {queue: urgent, throttle: three-a-second, per_second: 3}}]}, {type: task, run_s: 0.0558, namespace: tenant-3, priority: 10, options: {queue: urgent, failure_handler: true, failure_handler_failures: 2}}, {type: task, run_s: 0.1348, needs_success: true, namespace: tenant-3, priority: 20, options: {}}]}]}}
  - {at: 4.0967, do: submit, via: b, key: k26, flow: {type: sequence, parts: [{type: task, run_s: 0.172, priority: 20, options: {}, script: {loses_worker: true}}, {type: task, run_s: 0.0259, needs_success: true, priority: 10, script: {checkpoints: 3}}]}}
  - {at: 4.174, do: submit, via: c, key: k27, flow: {type: task, run_s: 0.0161, needs_success: true, namespace: tenant-1, priority: 10, script: {checkpoints: 1, snoozes: 2, staged_tasks: 2, stage_invalid: true}}}
  - {at: 4.271, do: submit, via: a, key: k28, flow: {type: task, run_s: 0.1988, priority: 10, options: {queue: urgent, throttle: three-a-second, per_second: 3, deadline_s: 1.568}}}
  - {at: 4.3301, do: submit, via: c, key: k29, flow: {type: task, run_s: 0.1009, namespace: tenant-1, script: {checkpoints: 3}}}
  - {at: 4.4741, do: submit, via: b, key: k30, flow: {type: task, run_s: 0.0278, failures: 4, needs_success: true, namespace: tenant-1, priority: 20, options: {queue: urgent, throttle: three-a-second, per_second: 3, failure_handler: true, failure_handler_failures: 3}}}
  - {at: 4.5101, do: submit, via: c, key: k31, flow: {type: task, run_s: 0.1104, failures: 2, options: {failure_handler: true}}}
  - {at: 1.6984, do: submit, via: c, key: gone0, flow: {type: task, failures: 9}}
  - {at: 3.1993, do: retry, via: b, key: gone0}
  - {at: 4.7003, do: purge, via: c, key: gone0}
  - {at: 3.3712, do: submit, via: c, key: gone1, flow: {type: task}}
  - {at: 1.63, do: wait, via: c, key: k1}
  - {at: 1.0272, do: wait, via: b, key: k3}
