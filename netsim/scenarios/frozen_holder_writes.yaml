# A client acquires a lock, checks its lease and freezes before writing. Its session expires, and another client
# acquires the lock and writes. When the first client resumes, the resource rejects its stale fencing token.
name: a lock holder freezes before it writes
seed: 1
seconds: 8
faults:
  - {at: 4.5, do: kill, on: [leader], for_s: 1}
operations:
  - {at: 2, do: acquire, key: ledger, params: {type: lock, ttl_s: 1, freeze_s: 3}}
  - {at: 2.5, do: acquire, key: ledger, params: {type: lock, for_s: 1, times: 2}}
  - {at: 3, do: acquire, key: ledger, params: {type: lock, for_s: 1}}
  - {at: 3, do: arrive, key: start, params: {type: barrier, party: p1}}
  - {at: 4.6, do: arrive, key: start, params: {type: barrier, party: p2}}
  - {at: 4.4, do: increment, key: visitors, params: {type: counter, twice: true}}
