# Three peers with TLS. deploy/README.md shows how to create the ConfigMap and the Secret that the pods mount.
apiVersion: v1
kind: Namespace
metadata:
  name: quorate
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
# Gives each pod a stable DNS name.
apiVersion: v1
kind: Service
metadata:
  name: quorate-peers
  namespace: quorate
spec:
  clusterIP: None
  # No peer is ready until it has reached the others, so their names must resolve before that.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - {name: raft, port: 7101, targetPort: raft}
    - {name: https, port: 8101, targetPort: https}
---
# Sends clients to a ready peer.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  namespace: quorate
spec:
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - {name: https, port: 8101, targetPort: https}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  namespace: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  namespace: quorate
spec:
  serviceName: quorate-peers
  # Changing this number does not change the cluster's membership. See docs/guide/members.md.
  replicas: 3
  # The default policy waits for the first pod to be ready, which it cannot be without the others.
  podManagementPolicy: Parallel
  # Updates still replace one pod at a time, and wait until it has caught up with the log.
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      # Service links would add QUORATE_* variables to the environment.
      enableServiceLinks: false
      # Keep this 10 s above `timeouts.shutdown_s` in cluster.yaml.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise every start makes all data files writable for the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: peer
          image: quorate:0.1.0
          command: [quorate]
          args: [peer, /etc/quorate/cluster.yaml, $(POD_NAME), --log-format, json]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - {name: raft, containerPort: 7101}
            - {name: https, containerPort: 8101}
          # The port opens after the handlers and the data directory have been loaded. This allows ten minutes.
          startupProbe:
            httpGet: {scheme: HTTPS, port: https, path: /livez}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # /livez needs no quorum, so a network partition does not restart the peers.
          livenessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /readyz}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          # There is no CPU limit, because throttling delays heartbeats. For the memory, see "Memory and disk" in
          # docs/operations/deployment.md, and add what your handlers use.
          resources:
            requests: {cpu: "1", memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: config, mountPath: /etc/quorate, readOnly: true}
            - {name: data, mountPath: /var/lib/quorate}
            - {name: scratch, mountPath: /tmp}
      volumes:
        # The kubelet updates these files in place, so new certificates and tokens need no restart.
        - name: config
          projected:
            defaultMode: 288  # 0440: readable for root and for fsGroup.
            sources:
              - configMap:
                  name: quorate
                  items:
                    - {key: cluster.yaml, path: cluster.yaml}
              - secret:
                  name: quorate
                  items:
                    - {key: tokens.yaml, path: tokens.yaml}
                    - {key: ca.pem, path: certs/ca.pem}
                    - {key: quorate-0.pem, path: certs/quorate-0.pem}
                    - {key: quorate-0.key, path: certs/quorate-0.key}
                    - {key: quorate-1.pem, path: certs/quorate-1.pem}
                    - {key: quorate-1.key, path: certs/quorate-1.key}
                    - {key: quorate-2.pem, path: certs/quorate-2.pem}
                    - {key: quorate-2.key, path: certs/quorate-2.key}
        - name: scratch
          emptyDir:
            sizeLimit: 1Gi
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # This covers the default limits. See `quorate docs reference/deployment#memory-and-disk`.
            storage: 32Gi
