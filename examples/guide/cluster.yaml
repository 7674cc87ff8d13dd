# A single-peer cluster for the guide's examples, which embed the peer:
#
#   python -m examples.guide.failures examples/guide/cluster.yaml a
#
# For a cluster of three peers, see cluster.example.yaml.
cluster: guide
peers:
  - id: a
    raft: 127.0.0.1:7111
    http: 127.0.0.1:8111
    data: ../../var/guide
