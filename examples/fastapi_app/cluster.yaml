cluster: web
peers:
  - {id: a, data: data/a}
