# The submission k24 gets no response. Its client repeats it after a full history has expired some of its tasks.
# Another one, k24/1, has not expired by then.
name: retention 50890272
seed: 50890272
seconds: 6.3
conditions: {tombstone_bytes: 2000, failure_bytes: 80000, workflows: true}
faults:
  - {at: 2.0, do: kill_at, on: [c], amount: batch.reply}
operations:
  - {at: 1.0, do: run_workflow, key: workflow, params: {type: workflow, actions: [child, fail]}}
  - {at: 1.0, do: run_workflow, key: parent, params: {type: workflow, actions: [step, fail]}}
  - {at: 2.6087, do: submit, key: k24, flow: {type: parallel, parts: [{type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}]}}
  - {at: 3.5203, do: submit, key: k25, flow: {type: parallel, parts: [{type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}]}}
  - {at: 3.8532, do: submit, key: k26, flow: {type: parallel, parts: [{type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}]}}
  - {at: 4.2792, do: submit, key: k27, flow: {type: parallel, parts: [{type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}]}}
  - {at: 5.3385, do: submit, key: k28, flow: {type: parallel, parts: [{type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}]}}
  - {at: 5.4411, do: submit, key: k29, flow: {type: parallel, parts: [{type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}]}}
  - {at: 6.17, do: submit, key: k30, flow: {type: parallel, parts: [{type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}, {type: task, failures: 4, namespace: failing}]}}
