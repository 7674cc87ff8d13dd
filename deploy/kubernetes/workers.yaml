# Workers that run the application for the voters of manifests.yaml. See docs/operations/worker-deployments.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
  namespace: quorate
spec:
  # `replicas` is omitted, so that applying this file does not undo the work of `kubectl scale` or of an autoscaler.
  strategy:
    # An old worker stops only when a new one is ready, so an image that fails to start replaces none.
    rollingUpdate: {maxUnavailable: 0, maxSurge: 25%}
  selector:
    matchLabels:
      app.kubernetes.io/name: shop
  template:
    metadata:
      # With the voters' label, these pods would join the voters' Services and disruption budget.
      labels:
        app.kubernetes.io/name: shop
    spec:
      automountServiceAccountToken: false
      # Service links would add QUORATE_* variables to the environment.
      enableServiceLinks: false
      # Keep this 10 s above `timeouts.shutdown_s`.
      terminationGracePeriodSeconds: 310
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          image: shop:1.0
          command: [quorate]
          args:
            - worker
            - shop.tasks
            - --set=timeouts.shutdown_s=300
            # The port serves only the probes and the metrics, without TLS or credentials.
            - --http=0.0.0.0:8101
            - --set=insecure=true
            - --log-format=json
          env:
            - {name: QUORATE_ENDPOINTS, value: "https://quorate.quorate.svc:8101"}
            - name: QUORATE_JOIN_TOKEN
              valueFrom:
                secretKeyRef: {name: shop-worker, key: token}
          ports:
            - {name: http, containerPort: 8101}
          # /livez needs no voter, so an outage of the cluster does not restart the workers.
          livenessProbe:
            httpGet: {port: http, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {port: http, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          # There is no CPU limit, because throttling delays heartbeats. Add the memory that your handlers use.
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: scratch
          emptyDir: {}
