# One cluster with three sites. Each site is a shard: a Raft group that commits without the other sites.
cluster: retail
modules: [examples.shops.application]

default_shard: office
shards:
  office: {namespaces: [office]}
  north: {namespaces: [north]}
  south: {namespaces: [south]}

peers:
  - {id: office-1, shard: office, raft: "127.0.0.1:7101", http: "127.0.0.1:8101", data: data/office-1}
  - {id: office-2, shard: office, raft: "127.0.0.1:7102", http: "127.0.0.1:8102", data: data/office-2}
  - {id: office-3, shard: office, raft: "127.0.0.1:7103", http: "127.0.0.1:8103", data: data/office-3}

  - {id: north-1, shard: north, raft: "127.0.0.1:7201", http: "127.0.0.1:8201", data: data/north-1}
  - {id: north-2, shard: north, raft: "127.0.0.1:7202", http: "127.0.0.1:8202", data: data/north-2}
  - {id: north-3, shard: north, raft: "127.0.0.1:7203", http: "127.0.0.1:8203", data: data/north-3}

  - {id: south-1, shard: south, raft: "127.0.0.1:7301", http: "127.0.0.1:8301", data: data/south-1}
  - {id: south-2, shard: south, raft: "127.0.0.1:7302", http: "127.0.0.1:8302", data: data/south-2}
  - {id: south-3, shard: south, raft: "127.0.0.1:7303", http: "127.0.0.1:8303", data: data/south-3}
