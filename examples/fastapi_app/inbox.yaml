cluster: inbox
modules: [expenses]
peers:
  - {id: a, raft: "127.0.0.1:7101", http: "127.0.0.1:8101", data: data/inbox-a}
  - {id: b, raft: "127.0.0.1:7102", http: "127.0.0.1:8102", data: data/inbox-b}
  - {id: c, raft: "127.0.0.1:7103", http: "127.0.0.1:8103", data: data/inbox-c}
