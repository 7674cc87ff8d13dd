# The cluster file: it describes the whole cluster and is the same on every peer.
#
#   quorate up cluster.example.yaml         all peers of this file, on this machine
#   quorate peer cluster.example.yaml a     one of them (on a real cluster: one on each machine)
#   quorate doctor cluster.example.yaml     checks the file and everything it points at
#
# What is commented out shows its default. Paths count from the folder of this file. Sizes are in bytes; `_ms` are
# milliseconds, `_s` seconds.

# The name of the cluster: 1 to 31 of a-z, 0-9 and `-`. It stands in certificates and data folders, so that a peer
# of another cluster is never let in by mistake. Do not change it later.
cluster: example

# The members. Three survive the loss of one, five the loss of two; an even number survives no more than the odd
# number below it. A majority of them must be up for anything to be accepted.
peers:
  - id: a                     # 1 to 31 of a-z, 0-9 and `-`; stays with the data folder for life
    raft: 127.0.0.1:7101      # where the other peers reach it
    http: 127.0.0.1:8101      # where clients reach it
    data: data/a              # log, snapshots and history; of this peer alone
    #bind: ''                 # the host it listens on, where its machine has neither address above: 0.0.0.0 in a container
    region: eu-west           # where it stands; tasks may ask for it, shown by `quorate member list`
    capabilities: [disk]      # what it has that others may lack; free words that tasks may ask for
    # What tasks may require of it: anything that can be counted. cpu and memory are the machine's unless they stand
    # here; peers that share a machine say how much of it each may give.
    resources: {cpu: 2, memory: 4GiB, licences: 3}
    labels: {zone: '1'}       # free names and texts that tasks may ask for
    cost: 1.5                 # of running something here, as the strategy `cost` compares it; 0 if left out

  - id: b
    raft: 127.0.0.1:7102
    http: 127.0.0.1:8102
    data: data/b
    region: eu-west

  - id: c
    raft: 127.0.0.1:7103
    http: 127.0.0.1:8103
    data: data/c
    region: eu-central
    workers:                  # instead of the `workers` below, for this peer
      min: 1
      max: 8

# Python modules to import at the start; the functions in them marked @quorate.task become handlers. They are looked
# for in the folder of this file and wherever Python looks.
#modules:
#  - shop.handlers
modules: []

# Threads that run handlers, in every peer; the pool grows and shrinks between the two with the load. Without `max`: 16,
# or eight for each processor if that is more, as far as the memory goes.
workers:
  min: 2
  max: 16

# Which peer should run a task that says nothing of it: spread (evenly), round-robin, load (the least busy), capability
# (the best score), geographic (the nearest), cost (the cheapest), or a strategy that a plug-in brings. The weights of
# the score count by their shares.
placement:
  #strategy: spread
  weights:
    #capability: 0.5
    #performance: 0.3
    #availability: 0.2

# When a leader hands leadership to another peer though nothing has failed (docs/operations/leadership.md).
leader:
  #regions: [eu-central]        # where the leader should be, the best region first; left out: anywhere
  #slow_disk_ms: 100            # a disk that takes this long for every flush, or ...
  #late_loop_ms: 200            # ... a process that is always this late, should not lead while another does better
  #rest_s: 30                   # so long a new leader stays, whatever he finds

# Members that follow without a vote (docs/guide/members.md) can stand in for voters.
voters:
  #replace_after_s: 0           # a voter that has been away for so long gives its vote to one of them; 0: never

# In which order ready tasks go: a plug-in that decides it for the tasks this peer takes in; left out: priority, nearness
# of the deadline, what waits behind (docs/guide/order.md).
#policy: my-policy

# Where peers keep log and snapshots: a plug-in that opens it (docs/guide/plugins.md); left out: the data folder.
#storage: my-storage

# What becomes of attempts that fail, where neither task nor handler nor namespace says it (docs/guide/failing.md).
failing:
  retry:
    #max: 0                     # retries after handler errors
    #schedule: [1, 5, 30]       # delays in seconds, row n before retry n; otherwise they double from 1 s to 300 s
    #preset: ''                 # `online` or `on-premises`, in place of a schedule
    #on: []                     # errors that are retried, as `Class` or `Class:code`; none: all
  handler_breaker:              # of handlers that declare none (docs/guide/breakers.md)
    #enabled: false
    #failures: 5                # so many failures ...
    #percent: 50                # ... which are so great a share of what ended ...
    #window_s: 60               # ... within so long open it
    #open_s: 30                 # for so long; then probes are let through
    #probes: 1                  # so many have to succeed before it closes
  peer_breaker:                 # of a peer on which everything fails while others succeed
    #enabled: true
    #failures: 20
    #percent: 80
    #window_s: 60
    #open_s: 30
    #probes: 1
  recovery:                     # plug-ins that plan what follows a failure; nothing: the built-in rule
    #handler_error: ''
    #timeout: ''
    #resources: ''
    #peer_lost: ''              # this one and those below are asked when a task is taken in
    #dependency: ''
    #poison: ''
    #deadline: ''

# What peers that are cut off from the majority do with the tasks of a queue, where neither task nor handler says it
# (docs/guide/islands.md). on_partition: of what runs there; island: of what was accepted there; on_conflict: whose result
# stands if the cluster has dealt with it as well.
#queues:
#  shop: {on_partition: finish, island: run, on_conflict: keep_first}

limits:
  #args_bytes: 262144           # arguments of one task, as JSON; larger things are passed by reference
  #result_bytes: 262144         # result of one task, as JSON
  #request_bytes: 4194304       # one HTTP request; beyond it 413
  #request_tasks: 10000         # tasks in one request that succeeds or fails as a whole; beyond it 413
  #live_tasks: 1000000          # tasks that have not ended; beyond it 429
  #live_bytes: 1073741824       # their arguments and kept results together; beyond it 429
  #value_bytes: 262144          # one kept value, as JSON
  #value_keys: 100000           # kept values of one namespace; beyond it 429
  #values_bytes: 268435456      # all kept values together; beyond it 429
  #checkpoint_bytes: 262144     # one checkpoint, as JSON
  #checkpoints_kept: 3          # the last so many of a task
  #checkpoints_bytes: 268435456 # all checkpoints together; those of ended tasks make room first
  #poison_limit: 5              # so many peers may die while running a task; then it is held as `quarantined`
  #history_rows: 1000000        # ended tasks kept; their idempotency keys are remembered as long
  #history_days: 7              # and for how long
  #connections: 2000            # open connections of one port
  #connections_per_address: 100 # of these from one address; peers keep places of their own
  #pre_auth_s: 5                # a connection that has not shown who it is by then is closed
  #header_bytes: 32768          # head of one HTTP request
  #free_disk_bytes: 67108864    # with less free space on the data disk, new tasks are refused

timeouts:
  #heartbeat_ms: 100            # the leader's sign of life
  #election_min_ms: 600         # without one for this long, up to ...
  #election_max_ms: 1200        # ... this long, a peer campaigns; more than three heartbeats
  #session_ttl_s: 5             # what a silent peer was running is given to others after this long
  #session_renew_s: 1           # how often a peer says that it lives
  #clock_rate_percent: 5        # by how much the speeds of two clocks may differ
  #max_skew_s: 2                # a peer whose clock is further off than this from the others does not lead
  #attempt_s: 300               # one attempt of a task that names no timeout; 0: none
  #attempt_grace_s: 5           # an attempt that outlives its timeout by this long is taken from its peer
  #request_s: 10                # an HTTP request that names no `Quorate-Timeout`
  #stop_s: 10                   # a stopping peer lets its handlers finish for this long, then hands them back

# Encryption and mutual authentication. Required as soon as an address above is not of this machine alone. Uncomment,
# then `quorate certs create cluster.example.yaml` makes a CA, a certificate for each peer and one for a client.
# `{id}` stands for the peer's id. Replaced files are noticed while running.
#tls:
#  ca: certs/ca.pem
#  cert: 'certs/{id}.pem'
#  key: 'certs/{id}.key'

# Bearer tokens, for HTTP clients without a certificate. The file holds name and sha256 of each token, never the token.
#tokens:
#  file: tokens.yaml

# What each principal may do (`docs/guide/principals.md`): the name of a token, `client/NAME` of a certificate, or
# `anonymous`. Who is not named here has the rights under '*', and all rights where there is no '*'.
principals:
  #shop:
  #  namespaces: [shop]          # left out: all of them
  #  may: [submit, read]         # of submit, read, operate, admin; left out: all of them

# true: peers listen beyond this machine without TLS, and HTTP asks nobody who he is. Whoever reaches a port may then
# do everything. It is logged at every start.
#insecure: false

# true: the handler `builtin.shell` runs commands that tasks bring along.
#builtin_shell: false

# The handler `builtin.http` calls URLs that begin with one of these, and no others.
#http_allow:
#  - https://api.example.com/v1/
http_allow: []

# When what a new version of Quorate brings may be used: `automatic`, as soon as all voters have that version, or
# `by-hand`, after `quorate cluster level raise`. Until then every peer can go back (docs/operations/upgrades.md).
#feature_level: automatic

# What `quorate netsim live --cluster FILE` may do to this cluster while it runs: load it, freeze peers and, where
# whatever runs the peers starts one that ended again (`restarted`), kill them. Without `allowed: true` it refuses.
drills:
  #allowed: false
  #restarted: false
