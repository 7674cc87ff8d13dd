cluster: quorate
peers:
  - {id: a, raft: "a:7101", http: "a:8101", bind: 0.0.0.0, data: /var/lib/quorate/a}
  - {id: b, raft: "b:7101", http: "b:8101", bind: 0.0.0.0, data: /var/lib/quorate/b}
  - {id: c, raft: "c:7101", http: "c:8101", bind: 0.0.0.0, data: /var/lib/quorate/c}
# The published ports and the health check use this name.
host_names: [localhost]
# The modules of your handlers, which must be installed in the image. Leave it empty if workers run them.
modules: []
# Keep this 10 s below `stop_grace_period`.
timeouts: {shutdown_s: 50}
tls: {ca: secrets/ca.pem, cert: 'secrets/{id}.pem', key: 'secrets/{id}.key'}
# Without `tokens`, the HTTPS port requires a client certificate, which the health check does not have.
tokens: {file: secrets/tokens.yaml}
principals:
  client/admin: {}
  operator: {}
  prometheus: {permissions: [metrics]}
