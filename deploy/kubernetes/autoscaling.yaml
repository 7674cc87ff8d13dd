# Scales the Deployment of workers.yaml with KEDA. See docs/operations/worker-deployments.md.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: shop
  namespace: quorate
spec:
  scaleTargetRef:
    name: shop
  minReplicaCount: 0
  maxReplicaCount: 10
  pollingInterval: 15
  # The last worker stops after this many seconds without a ready or running task.
  cooldownPeriod: 300
  triggers:
    - type: prometheus
      metadata:
        # A Prometheus server that scrapes the three voters.
        serverAddress: http://prometheus.monitoring.svc:9090
        # Each voter reports the tasks of the whole cluster.
        query: max(sum by (instance) (quorate_runnable_tasks))
        # The number of tasks for each worker.
        threshold: "16"
        # Without this, KEDA would stop all workers when Prometheus cannot reach the voters.
        ignoreNullValues: "false"
