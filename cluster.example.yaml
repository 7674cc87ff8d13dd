# An example cluster file. It describes the whole cluster, and every peer uses the same file.
#
#   quorate up cluster.example.yaml         Run all peers on this host.
#   quorate peer cluster.example.yaml a     Run one peer. In production, run one per host.
#   quorate doctor cluster.example.yaml     Check the file, the host and connectivity.
#
# Only `cluster` and `peers` are required. Commented-out keys show the default, or an example if the default is empty.
# Paths are relative to this file. Key suffixes give the unit: `_bytes`, `_ms` (milliseconds) and `_s` (seconds).

# The cluster name: up to 31 lowercase letters, digits and hyphens. It is stored in certificates and data directories
# and cannot change later.
cluster: example

# The initial members. Writes need a majority, so three peers tolerate one failure and five tolerate two.
peers:
  - id: a                     # Unique and permanent. Same format as the cluster name.
    raft: 127.0.0.1:7101      # Address that other peers connect to.
    http: 127.0.0.1:8101      # Address that clients connect to.
    data: data/a              # This peer's write-ahead log, snapshots and task history.
    #socket: a.sock           # A Unix socket for clients on the same host, which need no credentials there.
    #bind: ''                 # IP address to listen on if it differs from the above, such as 0.0.0.0 in a container.
    region: eu-west           # Used for task placement and leader preference.
    capabilities: [disk]      # Free-form tags that tasks can require.
    # Resources that tasks can reserve. `cpu` and `memory` default to the host's, so set them if peers share a host.
    resources: {cpu: 2, memory: 4GiB, licences: 3}
    labels: {zone: '1'}       # Labels that placement constraints can match.
    cost: 1.5                 # Relative cost, used by the `cost` strategy. Defaults to 0.
    #shard: office            # The peer's shard, if the file has `shards`. Defaults to `default_shard`.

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
    workers:                  # Overrides the top-level `workers` section.
      min: 1
      max: 8

# Several Raft groups in one cluster, each with its own peers and namespaces (docs/operations/sharding.md).
# Shards are provisional.
#shards: {office: {namespaces: [accounting]}}
#default_shard: office             # The shard of all namespaces that are not listed.

# Modules whose @quorate.task functions become handlers. This file's directory is searched before the Python path.
#modules:
#  - quorate.contrib.otel          # OpenTelemetry traces (docs/guide/tracing.md).
#  - shop.handlers
modules: []

# The worker processes and threads that run each peer's handlers (docs/guide/workers.md).
workers:
  min: 1                           # Idle threads that each worker keeps.
  max: 16                          # Synchronous attempts at once. Defaults to 8 per CPU and at least 16.
  #max_async: 1000                 # Attempts of `async def` tasks and workflows at once.
  #cached_workflows: 1000          # Waiting workflows that stay in memory and need no replay. 0 disables the cache.
  #cache_bytes: 134217728          # The estimated memory of those workflows, over all workers.
  #cache_idle_s: 900               # Evict a cached workflow after it has waited for this long.
  #processes: 4                    # Shared worker processes under CPU load. Defaults to the number of CPUs.
  #start_method: fork              # With `spawn`, each worker is a new interpreter that imports the modules.
  #recycle_after_tasks: 10000      # Replace a worker after this many attempts. Off by default.
  #recycle_above_bytes: 1073741824 # Replace a worker above this resident memory. Off by default.
  #unresponsive_s: 5               # Replace a shared worker that stalls this long. Synchronous handlers finish.

# Use less memory and CPU while idle, at the cost of a slower failover (docs/operations/capacity.md).
#small_device: false

# Default task placement (docs/guide/placement.md). The strategy is spread, round-robin, load, capability, geographic,
# cost, or the name of a plugin. The weights of the placement score are relative to each other.
placement:
  #strategy: spread
  weights:
    #capability: 0.5
    #performance: 0.3
    #availability: 0.2

# Automatic leadership transfer (docs/operations/leadership.md).
leader:
  #regions: [eu-central]        # Preferred regions, best first.
  #max_fsync_ms: 100            # Sustained fsync latency at which a healthier peer takes over.
  #max_loop_lag_ms: 200         # Sustained event-loop lag at which a healthier peer takes over.
  #min_tenure_s: 30             # Minimum time between automatic transfers.

# Automatic replacement of offline voters by non-voters (docs/guide/members.md).
voters:
  #replace_after_s: 0           # Time offline before a voter is replaced. 0 disables replacement.

# A plugin that orders ready tasks (docs/guide/priorities.md). The default uses priority, deadline and dependencies.
#priority_policy: my-policy

# A plugin that stores the write-ahead log and snapshots (docs/guide/plugins.md). The default is the data directory.
#storage: my-storage

# Defaults for failure handling (docs/guide/retries.md). Tasks, handlers and namespaces can override the retry policy.
failures:
  retry:
    #max: 3                     # Maximum retries after handler errors. Defaults to the length of the schedule.
    #schedule: [1, 5, 30]       # Seconds before each retry. By default, delays double from 1 up to 300.
    #preset: ''                 # `online` or `on-premises`, instead of `schedule`.
    #on: []                     # Errors to retry, as `Class` or `Class:code`. Empty means all.
  handler_breaker:              # For handlers without their own circuit breaker (docs/guide/circuit-breakers.md).
    #enabled: false
    #failures: 5                # Minimum number of failures in the window to open the circuit.
    #percent: 50                # Minimum failure rate in the window to open the circuit.
    #window_s: 60               # Length of the window.
    #open_s: 30                 # Time until probe attempts are allowed.
    #probes: 1                  # Successful probes that close the circuit.
  peer_breaker:                 # Stops assigning tasks to a peer where they fail while they succeed elsewhere.
    #enabled: true
    #failures: 20
    #percent: 80
    #window_s: 60
    #open_s: 30
    #probes: 1
  recovery:                     # Recovery plugins by failure type. Empty selects the built-in behavior.
    #handler_error: ''
    #timeout: ''
    #resources: ''
    #peer_lost: ''              # The last four are called in advance, when a task is submitted.
    #dependency: ''
    #poison: ''
    #deadline: ''

# Default behavior in a minority partition, by queue (docs/guide/islands.md). `on_partition` applies to running tasks,
# `island` to tasks submitted during the partition, and `on_conflict` to tasks that ran on both sides. Provisional.
#queues:
#  shop: {on_partition: finish, island: run, on_conflict: keep_first}

limits:
  #args_bytes: 67108864               # Arguments of one task, or one signal.
  #result_bytes: 67108864             # Result of one task.
  #blob_bytes: 17179869184            # All values above 64 KiB, which every voter stores as files.
  #request_bytes: 4194304             # One HTTP request body (status 413 if exceeded).
  #request_tasks: 10000               # Tasks in one atomic request (413).
  #live_tasks: 1000000                # Unfinished tasks (429).
  #live_bytes: 1073741824             # Arguments of unfinished tasks, plus the results that they depend on (429).
  #kv_value_bytes: 262144             # One value in the key-value store.
  #kv_keys: 100000                    # Keys per namespace (429).
  #kv_total_bytes: 268435456          # The whole key-value store (429).
  #checkpoint_bytes: 67108864         # One checkpoint.
  #checkpoints_per_task: 3            # Recent checkpoints retained for each task.
  #checkpoint_total_bytes: 268435456  # The checkpoints of all unfinished tasks.
  #journal_entries: 20000             # Entries in a workflow's journal. Then it is held, and signals get 429.
  #journal_bytes: 16777216            # The size of a workflow's journal, with the same effect.
  #poison_limit: 5                    # Peer failures during a task's attempts before the task is quarantined.
  #history_rows: 1000000              # Finished tasks retained, with their idempotency keys.
  #history_bytes: 1073741824          # Disk space of finished tasks on each peer, without failures.
  #history_days: 7                    # Retention period of finished tasks.
  #failure_bytes: 4294967296          # Disk space of failed tasks and their journals on each peer.
  #failure_days: 30                   # Retention period of failed tasks.
  #task_log_line_bytes: 8192          # One line in a task's log. Longer lines are truncated.
  #task_log_attempt_bytes: 524288     # The log of one attempt. The beginning and the end are kept.
  #task_log_total_bytes: 134217728    # Disk space of task logs on each peer. The oldest are removed first.
  #connections: 2000                  # Open HTTP connections per peer.
  #connections_per_address: 100       # HTTP connections from one IP address that have not yet authenticated.
  #pre_auth_s: 5                      # Time for a new connection to authenticate.
  #header_bytes: 32768                # Headers of one HTTP request.
  #free_disk_bytes: 67108864          # With less free disk space, the peer rejects new tasks.

timeouts:
  #heartbeat_ms: 100            # Interval between the leader's heartbeats.
  #election_min_ms: 600         # Minimum election timeout. Must be longer than three heartbeats.
  #election_max_ms: 1200        # Maximum election timeout.
  #session_ttl_s: 5             # An unresponsive peer's tasks are reassigned after this time.
  #session_renew_s: 1           # Interval between session keepalives.
  #clock_rate_percent: 5        # Maximum clock drift between hosts. Lease safety depends on this bound.
  #max_skew_s: 2                # A peer whose wall clock is off by more than this does not lead.
  #attempt_s: 300               # Default timeout of one attempt. 0 disables it.
  #attempt_grace_s: 5           # The cluster revokes an attempt this long after its timeout.
  #request_s: 10                # Timeout of HTTP requests without a `Quorate-Timeout` header.
  #shutdown_s: 7                # Time for running handlers to finish at shutdown. Unfinished tasks are requeued.

# Further names under which clients reach any peer, such as a load balancer's. Peers accept them in the Host header,
# and `quorate certs` adds them to the peers' certificates.
#host_names: [quorate.example.com]

# Mutual TLS, required for non-loopback addresses. Uncomment this section, then run
# `quorate certs create cluster.example.yaml`. `{id}` is replaced by the peer ID. Peers reload changed files.
#tls:
#  ca: certs/ca.pem
#  cert: 'certs/{id}.pem'
#  key: 'certs/{id}.key'

# Bearer tokens for HTTP clients without a certificate. `quorate tokens create` stores their hashes in this file.
#tokens:
#  file: tokens.yaml

# Access control (docs/guide/access-control.md). A principal is a token name, `client/NAME` for a certificate, or
# `anonymous`. Unlisted principals use the '*' entry, or get 403 if there is none. With no entries at all,
# every caller has full access.
principals:
  #shop:
  #  namespaces: [shop]           # Defaults to all namespaces.
  #  permissions: [submit, read]  # Any of submit, read, operate, admin and metrics. Defaults to all.

# Allow non-loopback addresses without TLS. Any host that can reach a peer then has full access.
#insecure: false

# Enable the `builtin.shell` handler, which lets submitters run arbitrary commands as the peer's user.
#builtin_shell: false

# URL prefixes that the `builtin.http` handler may call.
#http_allow:
#  - https://api.example.com/v1/
http_allow: []

# When the features of a new Quorate version activate (docs/operations/upgrades.md). With `automatic`, they do once all
# voters are upgraded. With `manual`, they wait for `quorate cluster level raise`. You can downgrade until then.
# The default is `automatic` for a lone peer, which is the only one and has no `raft` address.
#feature_level: manual

# Fault injection on this cluster with `quorate netsim live --cluster FILE`.
drills:
  #allowed: false               # Allow drills to submit test tasks and freeze peers.
  #auto_restart: false          # A supervisor restarts peers, so drills may also kill them.
