"""The kinds of health problem, each with the short form of its runbook. The dashboard shows these steps offline."""

from typing import Final, NamedTuple

from quorate.api.overview import RunbookStepInfo as Step
from quorate.api.overview import Severity

Finding = tuple[str, str]
"""A key of `RUNBOOKS`, and a sentence that describes what is affected."""


class Runbook(NamedTuple):
    """How to respond to a kind of problem. `document` is the page of the operations guide with the full runbook."""

    title: str
    severity: Severity
    document: str
    steps: list[Step]

    @property
    def command(self) -> str:
        """The command that shows the full runbook."""
        return f"quorate docs operations/{self.document}"


def _critical(title: str, document: str, *steps: Step) -> Runbook:
    return Runbook(title, "critical", document, list(steps))


def _warning(title: str, document: str, *steps: Step) -> Runbook:
    return Runbook(title, "warning", document, list(steps))


_READ_LOG: Final = Step("Read the peer's log on its host.", "journalctl -u quorate@PEER --since=-15min")
_CHECK_NETWORK: Final = Step("Check the connections between the hosts.", "quorate doctor CLUSTER_FILE --peer PEER")
_CHECK_CLOCK: Final = Step("Check the time and its synchronization on this peer's host.", "timedatectl status")
_ENABLE_NTP: Final = Step(
    "Enable synchronization if it is off. Schedules and deadlines need it.", "timedatectl set-ntp true"
)
_LIST_MEMBERS: Final = Step("Find out which peers are reachable and up to date.", "quorate member list")
_MAKE_ROOM: Final = (
    Step("Check that every peer has disk space for a larger history.", "df -h DATA_DIRECTORY"),
    Step("Raise the named limit in the cluster file of every peer, and restart the peers one at a time."),
    Step("Or purge tasks that you no longer need, or lower `limits.history_days` or `limits.failure_days`."),
)

RUNBOOKS: Final = {
    # These two come first, because they cause the peer's loss of quorum, and no recovery is needed for them.
    "quarantined": _critical(
        "This peer is quarantined",
        "restarts",
        Step("Stop this peer, and leave the ready peers as they are.", "systemctl stop quorate@PEER"),
        Step("If you have upgraded this peer, install the previous release again and keep its data directory."),
        Step("Otherwise, if a majority is ready, move this peer's data directory aside. Do not delete it."),
        Step("Start the peer. It rebuilds its state.", "systemctl start quorate@PEER"),
    ),
    "peer_rejected": _critical(
        "Other peers reject this peer",
        "restarts",
        Step("Ask another peer for its status. The cluster may be healthy without this one.", "quorate status"),
        Step("Correct what the rejection names. If this process is a clone, stop it and keep the original."),
        _READ_LOG,
    ),
    "no_quorum": _critical(
        "No quorum",
        "recovery",
        Step("Ask each peer for its status. The others may still form a majority.", "quorate status"),
        Step("Start the voters that are down. A majority resumes by itself.", "systemctl start quorate@PEER"),
        _CHECK_NETWORK,
        Step("Force a new cluster only if most disks are lost or reverted. Read the full runbook first."),
    ),
    "disk_full": _critical(
        "Disk almost full",
        "deployment",
        Step("Find out what uses the space.", "du -sh DATA_DIRECTORY/*"),
        Step("Enlarge the volume or delete unrelated files. Never delete the peer's log or snapshots."),
        Step("Purge old tasks.", "quorate task bulk purge --state succeeded --ended-before 1d"),
        Step("To keep fewer finished tasks, lower `limits.history_bytes` in the cluster file."),
    ),
    "disk_hung": _critical(
        "Disk is not completing writes",
        "restarts",
        Step("Look for I/O errors and blocked tasks on the peer's host.", "journalctl -k --since=-15min"),
        Step("Restore the disk or its connection. The peer then catches up without a restart."),
        Step("If the disk has failed, replace it and start the peer with an empty data directory."),
    ),
    "loop_lag": _critical(
        "Event loop is lagging",
        "overload",
        Step("Check whether the host is short of CPU time or is swapping.", "vmstat 1 5"),
        Step("If this peer is the leader, move the leadership.", "quorate cluster leader transfer"),
        Step("Submit smaller batches, and spread clients over more peers."),
    ),
    "workers_unavailable": _critical(
        "Workers cannot start",
        "monitoring",
        _READ_LOG,
        Step("Check that the handler modules can be imported.", "quorate doctor CLUSTER_FILE --peer PEER"),
        Step("Restore the services that the start hooks need, or fix or roll back the code."),
        Step("Do not restart the peer. It still votes and accepts tasks, and keeps trying to start a worker."),
    ),
    "not_ready": _critical(
        "This peer is not ready",
        "restarts",
        Step("After a restart, wait until the peer has caught up.", "quorate status"),
        _READ_LOG,
        _CHECK_NETWORK,
    ),
    "values_lost": _critical(
        "Large values are lost",
        "monitoring",
        Step("List all affected tasks. Do not overwrite an earlier backup.", "quorate snapshot save NEW_FILE"),
        Step("Submit the same values again, or copy their files into a peer's `blobs` directory and restart it."),
        Step("Otherwise, cancel the affected tasks that are unfinished.", "quorate task cancel --force ID"),
        Step("Then purge all affected tasks.", "quorate task bulk purge --id ID"),
    ),
    "history_lost": _critical(
        "Part of the history is lost",
        "monitoring",
        Step("Find out why every peer's history file was damaged or deleted.", _READ_LOG.command),
        Step("Check the affected work before you repeat a request, because its idempotency key may be lost."),
        Step("Keep your earlier backups and each peer's `damaged-*` files, which have the only copy of those tasks."),
    ),
    "expired_early": _warning(
        "Finished tasks have expired early",
        "monitoring",
        Step("Retry or purge the remaining failures before they expire too.", "quorate task failures"),
        *_MAKE_ROOM,
        Step("The expired tasks can no longer be retried, and a repeated request with their keys runs again."),
    ),
    "retention_at_risk": _warning("The history is almost full", "monitoring", *_MAKE_ROOM),
    "files_damaged": _warning(
        "A repair has kept damaged files",
        "restarts",
        Step("Look for `damaged_file_kept` and `history_lost`, which say what was given up.", _READ_LOG.command),
        Step("Check that this peer's disk reports no errors.", "journalctl -k --since=-1d"),
        Step("Move the files out of the data directory. Keep them if data was given up. An erasure waits for this."),
    ),
    "values_damaged": _warning(
        "Large values are damaged",
        "monitoring",
        Step("Start the peers that are down, because they may have the only intact copy.", "quorate member list"),
        Step("Check that this peer's disk has free space and reports no errors.", "journalctl -k --since=-1d"),
    ),
    "peer_unreachable": _warning(
        "Peers are unreachable",
        "restarts",
        _LIST_MEMBERS,
        Step("Check the service on the peer's host, and start it if needed.", "systemctl status quorate@PEER"),
        _CHECK_NETWORK,
        Step("If the host is lost for good, remove the peer and add another.", "quorate member remove PEER"),
    ),
    "peer_offline": _warning(
        "Peers are offline",
        "restarts",
        Step("Check whether the peer responds. It may still be starting.", "quorate status"),
        Step("Check the disk and network of the peer's host.", "quorate doctor CLUSTER_FILE --peer PEER"),
        Step("If the process is frozen, restart it.", "systemctl restart quorate@PEER"),
    ),
    "voters_missing": _warning(
        "Listed peers are not voters",
        "growing",
        _LIST_MEMBERS,
        Step("Start each peer that is not a member, and add it.", "quorate member add PEER"),
        Step("Promote a member that is a non-voter.", "quorate member set-role PEER voter"),
        Step("If you have removed a peer for good, delete it from the cluster file."),
    ),
    "peer_lagging": _warning(
        "Peers are lagging",
        "restarts",
        Step("Check whether the lag is shrinking, as it should after a restart.", "quorate member list"),
        Step("Check the disk and network of the peer's host.", "quorate doctor CLUSTER_FILE --peer PEER"),
        Step("If its tasks starve the peer of CPU time, drain it.", "quorate member drain PEER"),
    ),
    "clock_skew": _warning("Clock is off", "clocks", _CHECK_CLOCK, _ENABLE_NTP),
    "clock_implausible": _warning(
        "Clock is implausible",
        "clocks",
        _CHECK_CLOCK,
        _ENABLE_NTP,
        Step("Without a time server, set every host's clock by hand.", "timedatectl set-time 'YYYY-MM-DD hh:mm:ss'"),
        Step("If the hosts' time is right, do nothing. The cluster adopts it within an hour, without a restart."),
    ),
    "certificate_expiring": _warning(
        "Certificate expires soon",
        "monitoring",
        Step("Check the clock of this peer's host. If it is ahead, correct it instead.", "timedatectl status"),
        Step("Issue new certificates on the host that has the CA key.", "quorate certs rotate CLUSTER_FILE"),
        Step("Copy the new files to every peer and client. Peers reload them without a restart."),
        Step("Check the files on each host.", "quorate doctor CLUSTER_FILE --peer PEER"),
    ),
    "workers_restarting": _warning(
        "Workers are restarting",
        "monitoring",
        _READ_LOG,
        Step("Check whether the kernel has killed workers to free memory.", "journalctl -k --grep=oom"),
        Step("Pause the handler that causes this until it is fixed.", "quorate cluster pause handler HANDLER"),
    ),
    "overloaded": _warning(
        "This peer is overloaded",
        "overload",
        Step("Find the cause in the metric `quorate_overload_rejections_total`."),
        Step("For `work` or `body_bytes`, use fewer concurrent producers or smaller batches."),
        Step("For `event_loop` or `requests`, poll less often and spread clients over more peers."),
    ),
    "breaker_open": _warning(
        "Circuit breakers are open",
        "stalled-tasks",
        Step("Read the errors that opened the breaker.", "quorate task list --handler HANDLER"),
        Step("Fix the cause. The breaker closes after its trial attempts have succeeded."),
        Step("To close it immediately, reset it.", "quorate breaker reset handler HANDLER"),
    ),
    "paused": _warning(
        "Work is paused",
        "stalled-tasks",
        Step("Find out who paused it, and why.", "quorate cluster list-pauses"),
        Step("Resume it when the reason no longer applies.", "quorate cluster resume KIND NAME"),
    ),
    "no_suitable_peer": _warning(
        "Tasks have no suitable peer",
        "stalled-tasks",
        Step("List the tasks.", "quorate task list --state ready --state-reason no_suitable_peer"),
        Step("Find out what each peer lacks.", "quorate task why ID"),
        Step("Start a peer that has the handler and meets the requirements, or cancel the tasks."),
    ),
    "workflows_diverged": _warning(
        "Workflows have diverged",
        "stalled-tasks",
        Step("List the workflows and child tasks.", "quorate task list --state-reason diverged"),
        Step("Read which call or value differs, and roll back or correct that code.", "quorate task why ID"),
        Step("Make the held workflows ready.", "quorate task bulk ready --state-reason diverged"),
    ),
    "needs_intervention": _warning(
        "Tasks need intervention",
        "stalled-tasks",
        Step("List the held tasks.", "quorate task list --state held"),
        Step("Read why a task was held.", "quorate task why ID"),
        Step("Fix the cause and make the task ready, or cancel it.", "quorate task ready ID"),
    ),
    "signals_dropped": _warning(
        "Signals wait for a retry",
        "stalled-tasks",
        Step("Find out why the workflows have failed.", "quorate task failures"),
        Step(
            "Fix the cause and retry them, so that they read their signals.", "quorate task bulk retry --handler NAME"
        ),
        Step("To give up the signals of a workflow, purge it.", "quorate task bulk purge --id ID"),
    ),
    "schedules_blocked": _warning(
        "Schedules are blocked",
        "stalled-tasks",
        Step("Read why the run or its descendant is held.", "quorate task why ID"),
        Step("Fix the cause and make the held task ready.", "quorate task ready ID"),
        Step("To give up the held task and skip its cleanup, end it.", "quorate task cancel --force ID"),
    ),
    "outbox_undelivered": _warning(
        "Outbox entries are undelivered",
        "stalled-tasks",
        Step("List the entries on this peer.", "quorate --endpoints HOST:PORT island outbox list"),
        Step("Waiting entries need a quorum and free quota. Keep this peer's disk, which has the only copy."),
        Step("An unknown entry may have taken effect. Check that before you treat it like a rejected one."),
        Step("Submit a rejected entry again, and then delete it.", "quorate island outbox delete NUMBER"),
    ),
    "conflicts_open": _warning(
        "Conflicts are unresolved",
        "partitions",
        Step("List the conflicts.", "quorate island conflict list --open"),
        Step("Compare the two results.", "quorate island conflict show NUMBER"),
        Step("Keep the `cluster` or the `island` result.", "quorate island conflict resolve NUMBER cluster"),
    ),
}
"""The runbook of each kind of problem, in the order in which problems are reported."""
