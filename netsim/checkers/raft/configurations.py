"""Check that each peer follows the right configuration (Ongaro's thesis, section 4.1).

Invariants:
- The configuration in force is the last one in the peer's log, also after a truncation, a snapshot or a restart.
- The configuration that a peer regards as committed is committed.
- A leader appends a configuration only after the previous one and an entry of its own term are committed.
"""

from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.raft import Raft
from quorate.consensus.raft.core.log import CONFIG, decode_config
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.commits import CommitTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class ConfigurationInForce(Checker):
    name = "configuration_in_force"
    trigger = CheckTrigger.STEP

    def __init__(self, commits: CommitTracker) -> None:
        self._commits = commits
        self._appended: dict[tuple[int, int], RaftConfig] = {}
        """The configuration entries that have been in any log, by index and term."""
        self._checked: dict[str, object] = {}

    def step(self, host: SimHost) -> None:
        assert host.peer is not None
        raft = host.peer.raft
        log, config = raft.log, raft.config
        state = (host.boot_id, log.base_index, raft.last_index, log.last_term, config, raft.committed_config)
        if self._checked.get(host.id) == state:
            return
        self._checked[host.id] = state
        entries = log.read(log.base_index + 1, raft.last_index)
        logged = [self._decode(raft, *entry) for entry in entries if entry[0][:1] == CONFIG]
        expected = logged[-1] if logged else self._committed_at(log.base_index)
        if (config != expected if expected else config.index) or raft.voters != config.voters:
            raise Violation(
                self.name,
                (
                    f"peer {host.id} uses the voters {', '.join(raft.voters)} and the configuration from log entry "
                    f"{config.index}, but the last one in its log is in entry {expected.index if expected else 0}"
                ),
            )
        trusted = raft.committed_config
        if trusted.index > raft.committed and trusted != self._committed_at(trusted.index):
            text = f"peer {host.id} regards the uncommitted configuration from log entry {trusted.index} as committed"
            raise Violation(self.name, text)

    def _decode(self, raft: Raft, command: bytes, index: int, term: int) -> RaftConfig:
        if (index, term) not in self._appended:
            self._appended[index, term] = decode_config(command, index)
            settled = max(raft.first_of_term, raft.log.config_at(index - 1).index)
            if raft.leading and raft.term == term and raft.committed < settled:
                text = f"leader {raft.me} changes the configuration in log entry {index} before entry {settled} commits"
                raise Violation(self.name, text)
        return self._appended[index, term]

    def _committed_at(self, upto: int) -> RaftConfig | None:
        """Return the last committed configuration up to a log index, or None if that is the initial one."""
        for index, term in sorted(self._appended, reverse=True):
            committed = self._commits.committed.get(index)
            if index <= upto and committed is not None and committed.term == term:
                return self._appended[index, term]
        return None
