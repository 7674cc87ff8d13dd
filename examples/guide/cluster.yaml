# One peer, for the programs of the guide that bring their own handlers (docs/guide/README.md):
#
#   python -m examples.guide.failures examples/guide/cluster.yaml a
#
# A real cluster has three peers: cluster.example.yaml.
cluster: guide
peers:
  - id: a
    raft: 127.0.0.1:7111
    http: 127.0.0.1:8111
    data: ../../var/guide
