# A late write repeats records that the workflow has written again with its result, after a restart.
name: mixed-workflows 59
seed: 61
seconds: 9.0
conditions: {step_delay_s: 0.00375, snapshot_entries: 60, keep_entries: 28, segment_bytes: 62431, workflows: true, unknown_write_share: 0.1, large_share: 0.3}
faults:
  - {at: 4.2863, do: power, on: [leader], for_s: 1.44}
  - {at: 4.771, do: power, on: [a], for_s: 0.262}
  - {at: 7.3025, do: kill, on: [a], for_s: 0.369}
  - {at: 7.9552, do: kill_at, on: [b], for_s: 2.305, amount: vote.count}
operations:
  - {at: 0.6098, do: submit, via: b, key: k1, flow: {type: task, run_s: 0.0133, namespace: tenant-2, priority: 10}}
  - {at: 0.8804, do: submit, via: b, key: k2, flow: {type: task, run_s: 0.0776, failures: 4, namespace: tenant-3, priority: 10}}
  - {at: 1.3522, do: submit, via: c, key: k3, flow: {type: task, run_s: 0.1754}}
  - {at: 1.4359, do: read, via: b}
  - {at: 1.999, do: submit, via: a, key: k4, flow: {type: task, run_s: 0.1497, namespace: tenant-3}}
  - {at: 2.258, do: submit, via: a, key: k5, flow: {type: task, run_s: 0.1623, namespace: tenant-3}}
  - {at: 2.3925, do: submit, via: c, key: k6, flow: {type: task, run_s: 0.0257, namespace: tenant-2, priority: 10}}
  - {at: 2.8049, do: read, via: a}
  - {at: 3.0158, do: submit, via: c, key: k7, flow: {type: task, run_s: 0.1121, needs_success: true, namespace: tenant-2}}
  - {at: 3.03, do: submit, via: b, key: k8, flow: {type: task, run_s: 0.2, failures: 2, needs_success: true, namespace: tenant-3, priority: 20}}
  - {at: 3.3222, do: submit, via: b, key: k9, flow: {type: parallel, parts: [{type: task, run_s: 0.0778, failures: 4, needs_success: true, namespace: tenant-3}]}}
  - {at: 4.1242, do: submit, via: a, key: k10, flow: {type: task, run_s: 0.1301, needs_success: true, namespace: tenant-1, priority: 20}}
  - {at: 4.6002, do: submit, via: a, key: k11, flow: {type: sequence, parts: [{type: sequence, parts: [{type: task, run_s: 0.1277, failures: 2, namespace: tenant-1, priority: 10}, {type: sequence, parts: [{type: task, run_s: 0.0705, namespace: tenant-1, priority: 20}]}, {type: parallel, parts: [{type: task, run_s: 0.0138, namespace: tenant-1, priority: 20}, {type: task, run_s: 0.0861, failures: 1, namespace: tenant-1, priority: 20}]}]}, {type: parallel, parts: [{type: sequence, parts: [{type: task, run_s: 0.006, needs_success: true, namespace: tenant-1, priority: 10}, {type: task, run_s: 0.0644, namespace: tenant-1, priority: 20}, {type: task, run_s: 0.15, namespace: tenant-1, priority: 10}]}, {type: task, run_s: 0.0536, failures: 1, needs_success: true, namespace: tenant-1, priority: 20}]}]}}
  - {at: 4.6002, do: submit, via: c, key: k11, flow: {type: sequence, parts: [{type: sequence, parts: [{type: task, run_s: 0.1277, failures: 2, namespace: tenant-1, priority: 10}, {type: sequence, parts: [{type: task, run_s: 0.0705, namespace: tenant-1, priority: 20}]}, {type: parallel, parts: [{type: task, run_s: 0.0138, namespace: tenant-1, priority: 20}, {type: task, run_s: 0.0861, failures: 1, namespace: tenant-1, priority: 20}]}]}, {type: parallel, parts: [{type: sequence, parts: [{type: task, run_s: 0.006, needs_success: true, namespace: tenant-1, priority: 10}, {type: task, run_s: 0.0644, namespace: tenant-1, priority: 20}, {type: task, run_s: 0.15, namespace: tenant-1, priority: 10}]}, {type: task, run_s: 0.0536, failures: 1, needs_success: true, namespace: tenant-1, priority: 20}]}]}}
  - {at: 4.9748, do: submit, via: c, key: k12, flow: {type: sequence, parts: [{type: sequence, parts: [{type: task, run_s: 0.1183, needs_success: true, namespace: tenant-2}, {type: sequence, parts: [{type: task, run_s: 0.0716, namespace: tenant-2, priority: 20}, {type: task, run_s: 0.1021, namespace: tenant-2, priority: 20}, {type: task, run_s: 0.1414, needs_success: true, namespace: tenant-2, priority: 10}]}]}, {type: task, run_s: 0.1851, needs_success: true, namespace: tenant-2, priority: 10}, {type: sequence, parts: [{type: task, run_s: 0.1411, needs_success: true, namespace: tenant-2}, {type: task, run_s: 0.0635, needs_success: true, namespace: tenant-2}, {type: task, run_s: 0.1943, needs_success: true, namespace: tenant-2, priority: 10}]}]}}
  - {at: 4.9782, do: submit, via: a, key: k13, flow: {type: task, run_s: 0.0752, namespace: tenant-3}}
  - {at: 4.986, do: submit, via: c, key: k14, flow: {type: task, run_s: 0.0497, failures: 5}}
  - {at: 5.446, do: read, via: c}
  - {at: 5.5412, do: submit, via: b, key: k15, flow: {type: task, run_s: 0.0052, needs_success: true, namespace: tenant-1, priority: 20}}
  - {at: 5.7739, do: read, via: b}
  - {at: 6.1664, do: submit, via: b, key: k16, flow: {type: task, run_s: 0.0717, failures: 5, needs_success: true, namespace: tenant-3, priority: 10}}
  - {at: 6.2705, do: list, via: c}
  - {at: 6.7062, do: submit, via: c, key: k17, flow: {type: task, run_s: 0.1321, needs_success: true, namespace: tenant-1, priority: 10}}
  - {at: 6.8654, do: submit, via: c, key: k18, flow: {type: sequence, parts: [{type: task, run_s: 0.1365, failures: 4, namespace: tenant-3}, {type: task, run_s: 0.0796, needs_success: true, namespace: tenant-3}]}}
  - {at: 7.1362, do: submit, via: b, key: k19, flow: {type: task, run_s: 0.0309, priority: 10}}
  - {at: 7.6045, do: list, via: a}
  - {at: 7.7264, do: read, via: a}
  - {at: 8.064, do: submit, via: a, key: k20, flow: {type: task, run_s: 0.08, namespace: tenant-2, priority: 10}}
  - {at: 8.5083, do: submit, via: a, key: k21, flow: {type: sequence, parts: [{type: task, run_s: 0.0716, failures: 3, priority: 10}]}}
  - {at: 0.8747, do: send_updates, via: a, key: cart0, params: {type: workflow, actions: [serve, serve, step, serve], run_s: 0.04, signals: 5, stop: force, stop_s: 0.06, repeats_keys: true}}
  - {at: 1.5909, do: send_updates, via: c, key: cart1, params: {type: workflow, actions: [serve, step, sleep, serve, serve], run_s: 0.072, signals: 4, stop: total_timeout, stop_s: 0.158}}
  - {at: 1.6213, do: send_updates, via: c, key: cart2, params: {type: workflow, actions: [sleep, serve, handle], is_async: true, run_s: 0.102, signals: 2, stop: cancel, stop_s: 0.273, repeats_keys: true}}
  - {at: 5.5938, do: send_updates, via: b, key: cart3, params: {type: workflow, actions: [restart, restart, step], run_s: 0.119, signals: 6, stop: force, stop_s: 0.475}}
  - {at: 8.0118, do: send_updates, via: a, key: cart4, params: {type: workflow, actions: [sleep, restart, serve], run_s: 0.097, signals: 5, stop: cancel, stop_s: 0.169, repeats_keys: true}}
  - {at: 1.3734, do: run_workflow, via: b, key: workflow0, params: {type: workflow, actions: [spawn, fail, restart], is_saga: true, run_s: 0.291, signals: 1, stop: retry, stop_s: 0.349, change_s: 0.0}}
  - {at: 2.3296, do: run_workflow, via: b, key: workflow1, params: {type: workflow, actions: [send, child, hang], is_async: true, run_s: 0.195, signals: 2, stop: cancel, stop_s: 0.146, stop_at: 1, change_s: 0.0}}
  - {at: 2.6324, do: run_workflow, via: c, key: workflow2, params: {type: workflow, actions: [step, fail, signal, sleep], is_async: true, run_s: 1.0, signals: 3, stop: retry, stop_s: 2.455, change_s: 0.0, repeats_keys: true}}
  - {at: 3.2681, do: run_workflow, via: a, key: workflow3, params: {type: workflow, actions: [send, signal, long_sleep], is_saga: true, needs_operator: true, run_s: 0.073, signals: 3, stop: cancel, stop_s: 0.064, stop_at: 1, change_s: 0.0}}
  - {at: 3.8496, do: run_workflow, via: a, key: workflow4, params: {type: workflow, actions: [step, race, restart, child, hang], is_saga: true, run_s: 0.158, signals: 2, stop: revive, stop_s: 0.885, change_s: 0.647, loses_worker: true}}
  - {at: 4.2957, do: run_workflow, via: b, key: workflow5, params: {type: workflow, actions: [send, child, parallel, restart, long_sleep], run_s: 0.231, signals: 2, stop: revive, stop_s: 1.02, change_s: 0.0}}
  - {at: 5.0418, do: run_workflow, via: b, key: workflow6, params: {type: workflow, actions: [race, step, parallel, nested, hang], is_async: true, run_s: 0.249, signals: 1, stop: cancel, stop_s: 1.07, stop_at: 4, change_s: 0.0, priority: 5, repeats_keys: true}}
  - {at: 5.3047, do: run_workflow, via: a, key: workflow7, params: {type: workflow, actions: [send, restart, long_sleep], is_async: true, is_saga: true, run_s: 0.059, signals: 2, stop: revive, stop_s: 2.078, change_s: 0.0}}
  - {at: 5.3182, do: run_workflow, via: a, key: workflow8, params: {type: workflow, actions: [spawn, stage, signal, step, nested], is_async: true, is_saga: true, run_s: 0.235, signals: 3, stop: total_timeout, stop_s: 2.644, change_s: 0.897}}
  - {at: 5.4468, do: run_workflow, via: c, key: workflow9, params: {type: workflow, actions: [send, child, step, step, fail], is_async: true, is_saga: true, run_s: 0.197, retries: [{after_s: 2.057, failures: 0, choice: start}], change_s: 0.0, loses_worker: true}}
  - {at: 5.5114, do: run_workflow, via: c, key: workflow10, params: {type: workflow, actions: [nested, sleep, spawn, hang], is_saga: true, needs_operator: true, run_s: 0.073, signals: 2, stop: cancel, stop_s: 0.088, stop_at: 3, change_s: 0.0, repeats_keys: true}}
  - {at: 6.3775, do: run_workflow, via: a, key: workflow11, params: {type: workflow, actions: [send, restart, step, parallel, sleep, hang], is_saga: true, run_s: 0.199, stop: cancel, stop_s: 1.829, change_s: 0.0}}
  - {at: 7.2931, do: run_workflow, via: b, key: workflow12, params: {type: workflow, actions: [step, hang], is_async: true, is_saga: true, run_s: 0.115, signals: 1, stop: cancel, stop_s: 2.385, change_s: 0.0}}
  - {at: 7.9927, do: run_workflow, via: b, key: workflow13, params: {type: workflow, actions: [send, spawn, step, step, step, fail], is_saga: true, run_s: 0.061, retries: [{after_s: 2.855, failures: 0, choice: start}], change_s: 0.0, priority: 5}}
  - {at: 8.3809, do: run_workflow, via: b, key: workflow14, params: {type: workflow, actions: [spawn, race, restart, parallel], is_async: true, is_saga: true, run_s: 0.293, signals: 3, stop_s: 0.4, change_s: 0.0, loses_worker: true, repeats_keys: true}}
  - {at: 2.3343, do: wait, via: b, key: k4}
  - {at: 3.3466, do: wait, via: b, key: k8}
  - {at: 5.3198, do: wait, via: a, key: k12}
