# A task fails and is retried in one log entry, which the new leader c is the first to apply.
name: deploys 385
seed: 387
seconds: 12.0
conditions: {step_delay_s: 0.00322, snapshot_entries: 59, keep_entries: 5, segment_bytes: 61451}
faults:
  - {at: 4.8124, do: slow_link, on: [b], to: [a], for_s: 1.131, amount: 0.208}
  - {at: 8.2642, do: kill, on: [b], for_s: 1.792}
  - {at: 10.9363, do: kill, on: [leader], for_s: 1.181}
operations:
  - {at: 4.6272, do: submit, via: b, key: k6, flow: {type: task, run_s: 0.1341, namespace: tenant-1, priority: 10}}
  - {at: 5.1708, do: submit, via: c, key: k7, flow: {type: parallel, parts: [{type: task, run_s: 0.0198, failures: 3, namespace: tenant-1, priority: 10}]}}
  - {at: 5.2433, do: submit, via: a, key: k8, flow: {type: task, run_s: 0.1696, namespace: tenant-1, priority: 10}}
  - {at: 5.5983, do: submit, via: c, key: k9, flow: {type: task, run_s: 0.1793, namespace: tenant-2}}
  - {at: 6.3576, do: submit, via: c, key: k10, flow: {type: task, run_s: 0.1354, namespace: tenant-3}}
  - {at: 8.1822, do: submit, via: a, key: k11, flow: {type: task, run_s: 0.1641, namespace: tenant-2, priority: 20}}
  - {at: 9.0497, do: submit, via: a, key: k12, flow: {type: task, run_s: 0.0471, failures: 4, needs_success: true}}
  - {at: 9.4753, do: submit, via: b, key: k13, flow: {type: task, run_s: 0.1072, namespace: tenant-3}}
  - {at: 10.2905, do: submit, via: c, key: k14, flow: {type: parallel, parts: [{type: task, run_s: 0.047, failures: 3, priority: 20}, {type: parallel, parts: [{type: task, run_s: 0.1735}]}, {type: task, run_s: 0.0332, needs_success: true, priority: 10}]}}
  - {at: 10.5451, do: submit, via: b, key: k15, flow: {type: task, run_s: 0.0325, priority: 10}}
  - {at: 3.5955, do: deploy, via: c, key: declared1, params: {type: deploy, peer: a}}
  - {at: 3.9955, do: deploy, via: b, key: declared1, params: {type: deploy, peer: b}}
  - {at: 4.3955, do: deploy, via: a, key: declared1, params: {type: deploy, peer: c}}
  - {at: 3.7955, do: pause_schedule, via: b, key: declared1}
  - {at: 7.397, do: deploy, via: c, key: declared0, params: {type: deploy, peer: b, version: 3}}
  - {at: 0.8221, do: submit_unique, via: c, key: unique0, params: {type: unique, unique_key: u1, delay_s: 0.661, run_s: 0.098, repeat_after_s: 0.977}}
  - {at: 1.0223, do: submit_unique, via: c, key: unique1, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.206, repeat_after_s: 0.405}}
  - {at: 1.3061, do: submit_unique, via: a, key: unique2, params: {type: unique, unique_key: u1, delay_s: 0.302, run_s: 0.129, fails: true, repeat_after_s: 2.452}}
  - {at: 1.3531, do: submit_unique, via: c, key: unique3, params: {type: unique, unique_key: u0, delay_s: 0.851, run_s: 0.15, fails: true, repeat_after_s: 2.378}}
  - {at: 1.7286, do: submit_unique, via: c, key: unique4, params: {type: unique, unique_key: u0, delay_s: 0.139, run_s: 0.19, repeat_after_s: 0.114}}
  - {at: 1.9868, do: submit_unique, via: b, key: unique5, params: {type: unique, unique_key: u0, delay_s: 0.259, run_s: 0.163, repeat_after_s: 0.792}}
  - {at: 1.9948, do: submit_unique, via: c, key: unique6, params: {type: unique, unique_key: u1, delay_s: 0.554, run_s: 0.232, fails: true, repeat_after_s: 2.926}}
  - {at: 2.4445, do: submit_unique, via: a, key: unique7, params: {type: unique, unique_key: u0, delay_s: 0.106, run_s: 0.369, repeat_after_s: 0.801}}
  - {at: 2.4496, do: submit_unique, via: b, key: unique8, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.206, repeat_after_s: 0.579}}
  - {at: 2.8103, do: submit_unique, via: b, key: unique9, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.217, fails: true, repeat_after_s: 2.539}}
  - {at: 3.2876, do: submit_unique, via: a, key: unique10, params: {type: unique, unique_key: u0, delay_s: 0.0, run_s: 0.353, repeat_after_s: 1.841}}
  - {at: 3.2956, do: submit_unique, via: a, key: unique11, params: {type: unique, unique_key: u0, delay_s: 0.0, run_s: 0.045, repeat_after_s: 1.927}}
  - {at: 3.5867, do: submit_unique, via: b, key: unique12, params: {type: unique, unique_key: u1, delay_s: 0.429, run_s: 0.036, repeat_after_s: 0.456}}
  - {at: 3.9164, do: submit_unique, via: a, key: unique13, params: {type: unique, unique_key: u1, delay_s: 0.589, run_s: 0.085, fails: true, repeat_after_s: 2.412}}
  - {at: 4.3927, do: submit_unique, via: c, key: unique14, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.456, fails: true, repeat_after_s: 0.229}}
  - {at: 4.8131, do: submit_unique, via: c, key: unique15, params: {type: unique, unique_key: u0, delay_s: 0.0, run_s: 0.447, repeat_after_s: 2.665}}
  - {at: 5.1866, do: submit_unique, via: a, key: unique16, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.059, repeat_after_s: 2.441}}
  - {at: 5.4334, do: submit_unique, via: a, key: unique17, params: {type: unique, unique_key: u0, delay_s: 0.0, run_s: 0.073, repeat_after_s: 1.947}}
  - {at: 5.5955, do: submit_unique, via: c, key: unique18, params: {type: unique, unique_key: u0, delay_s: 0.0, run_s: 0.078, fails: true, repeat_after_s: 1.206}}
  - {at: 6.1061, do: submit_unique, via: a, key: unique21, params: {type: unique, unique_key: u0, delay_s: 0.0, run_s: 0.202, fails: true, repeat_after_s: 0.145}}
  - {at: 6.207, do: submit_unique, via: a, key: unique22, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.14, repeat_after_s: 2.774}}
  - {at: 6.5708, do: submit_unique, via: a, key: unique23, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.342, fails: true, repeat_after_s: 1.991}}
  - {at: 6.8378, do: submit_unique, via: c, key: unique24, params: {type: unique, unique_key: u1, delay_s: 0.708, run_s: 0.165, fails: true, repeat_after_s: 0.354}}
  - {at: 7.2692, do: submit_unique, via: a, key: unique25, params: {type: unique, unique_key: u1, delay_s: 0.393, run_s: 0.254, fails: true, repeat_after_s: 1.618}}
  - {at: 7.5256, do: submit_unique, via: a, key: unique26, params: {type: unique, unique_key: u0, delay_s: 0.672, run_s: 0.352, repeat_after_s: 2.544}}
  - {at: 7.6616, do: submit_unique, via: c, key: unique27, params: {type: unique, unique_key: u0, delay_s: 0.0, run_s: 0.354, fails: true, repeat_after_s: 2.914}}
  - {at: 7.8476, do: submit_unique, via: a, key: unique28, params: {type: unique, unique_key: u1, delay_s: 0.43, run_s: 0.043, repeat_after_s: 0.9}}
  - {at: 8.0424, do: submit_unique, via: a, key: unique29, params: {type: unique, unique_key: u1, delay_s: 0.894, run_s: 0.277, fails: true, repeat_after_s: 0.118}}
  - {at: 8.2766, do: submit_unique, via: b, key: unique30, params: {type: unique, unique_key: u1, delay_s: 0.211, run_s: 0.272, repeat_after_s: 0.165}}
  - {at: 8.6179, do: submit_unique, via: b, key: unique31, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.403, fails: true, repeat_after_s: 0.711}}
  - {at: 9.0667, do: submit_unique, via: c, key: unique32, params: {type: unique, unique_key: u1, delay_s: 0.352, run_s: 0.481, repeat_after_s: 0.329}}
  - {at: 9.2792, do: submit_unique, via: c, key: unique33, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.146, repeat_after_s: 1.107}}
  - {at: 9.6354, do: submit_unique, via: b, key: unique34, params: {type: unique, unique_key: u1, delay_s: 0.0, run_s: 0.131, fails: true, repeat_after_s: 0.541}}
  - {at: 9.8233, do: submit_unique, via: a, key: unique35, params: {type: unique, unique_key: u0, delay_s: 0.809, run_s: 0.326, fails: true, repeat_after_s: 1.425}}
  - {at: 9.9234, do: submit_unique, via: c, key: unique36, params: {type: unique, unique_key: u1, delay_s: 0.295, run_s: 0.173, repeat_after_s: 2.425}}
