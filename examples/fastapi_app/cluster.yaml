cluster: web
peers:
  - {id: a, raft: "127.0.0.1:7101", http: "127.0.0.1:8101", data: data/a}
