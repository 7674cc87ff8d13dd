# The cluster file for manifests.yaml. A peer's ID is the name of its pod, and its address is the pod's stable DNS name.
# Each peer listens on 0.0.0.0, because its own name may not resolve yet when it starts. Its data directory is below the
# mount point, which belongs to root.
cluster: quorate
peers:
  - id: quorate-0
    raft: quorate-0.quorate-peers.quorate.svc.cluster.local:7101
    http: quorate-0.quorate-peers.quorate.svc.cluster.local:8101
    bind: 0.0.0.0
    data: /var/lib/quorate/data
  - id: quorate-1
    raft: quorate-1.quorate-peers.quorate.svc.cluster.local:7101
    http: quorate-1.quorate-peers.quorate.svc.cluster.local:8101
    bind: 0.0.0.0
    data: /var/lib/quorate/data
  - id: quorate-2
    raft: quorate-2.quorate-peers.quorate.svc.cluster.local:7101
    http: quorate-2.quorate-peers.quorate.svc.cluster.local:8101
    bind: 0.0.0.0
    data: /var/lib/quorate/data
# The names of the client Service, and `localhost` for `kubectl port-forward`.
host_names: [quorate, quorate.quorate, quorate.quorate.svc, quorate.quorate.svc.cluster.local, localhost]
# The modules of your handlers, which must be installed in the image. Leave it empty if workers run them.
modules: []
# Keep this 10 s below `terminationGracePeriodSeconds`.
timeouts: {shutdown_s: 50}
tls: {ca: certs/ca.pem, cert: 'certs/{id}.pem', key: 'certs/{id}.key'}
# Without `tokens`, the HTTPS port requires a client certificate, which the kubelet's probes do not have.
tokens: {file: tokens.yaml}
principals:
  client/admin: {}
  operator: {}
  prometheus: {permissions: [metrics]}
