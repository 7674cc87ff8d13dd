"""`/ui`: a one-page dashboard of the leader, peers, queues and running tasks, as seen by this peer.

Invariant: the page is rendered on the server, runs no scripts and loads no other resources. User-supplied names are
escaped, and task arguments and results are never shown.
"""

from collections.abc import Iterable, Sequence
from html import escape
from typing import Final

from aiohttp import web

from quorate.api import cluster as api
from quorate.consensus.fsm import LAST_SEQ, StateMachine, TaskFilter
from quorate.consensus.status import MemberStatus, PeerStatus
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc
from quorate.node.http.service import HttpService
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import State, Task

REFRESH_S: Final = 3
MAX_LISTED_TASKS: Final = 50
HEADERS: Final = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
}
_STYLE: Final = """
:root { color-scheme: light dark; font: 15px/1.45 system-ui, sans-serif; }
body { max-width: 72rem; margin: 1.5rem auto; padding: 0 1rem; }
table { border-collapse: collapse; width: 100%; margin-bottom: 1.5rem; }
th, td { text-align: left; padding: .25rem .75rem .25rem 0; border-bottom: 1px solid #8884; }
.bad { color: #d33; font-weight: 600; }
"""


@route(api.DASHBOARD)
async def get_ui(service: HttpService, _request: HttpRequest) -> web.StreamResponse:
    page = render_page(service.peer.status(), service.peer.machine)
    return service.responses.build(page.encode(), "text/html; charset=utf-8", headers=HEADERS)


def render_page(status: PeerStatus, machine: StateMachine) -> str:
    running = machine.select_newest(TaskFilter(state=State.RUNNING), LAST_SEQ, MAX_LISTED_TASKS).tasks
    title = escape(f"Cluster {status.cluster} (peer {status.peer})")
    return "\n".join(
        (
            f'<!doctype html><html lang="en"><meta charset="utf-8"><meta http-equiv="refresh" content="{REFRESH_S}">',
            f"<title>{title}</title><style>{_STYLE}</style><h1>{title}</h1>",
            _render_summary(status, machine),
            "<h2>Peers</h2>",
            _render_table(
                ("peer", "state", "region", "role", "lag", "running", "version"),
                [_peer_row(member, status) for member in status.members],
            ),
            "<h2>Unfinished tasks</h2>",
            _render_table(("queue", *_LIVE_STATES), _queue_rows(machine)),
            f"<h2>Running tasks (latest {MAX_LISTED_TASKS})</h2>",
            _render_table(
                ("task", "handler", "namespace", "peer", "attempt", "elapsed"),
                [_task_row(task, machine) for task in running],
            ),
            "</html>\n",
        )
    )


_LIVE_STATES: Final = (State.READY, State.RUNNING, State.SCHEDULED, State.BLOCKED, State.HELD)


def _render_summary(status: PeerStatus, machine: StateMachine) -> str:
    unreachable = [member.id for member in status.members if not member.connected]
    leader = escape(status.leader) if status.leader else _highlight("none")
    connectivity = _highlight(f"cannot reach {', '.join(unreachable)}") if unreachable else "all peers reachable"
    failed = [f"{name}: {check.detail}" for name, check in status.checks.items() if not check.ok]
    parts = [
        f"Leader: <b>{leader}</b>, term {status.term}",
        f"last commit: entry {status.commit_index} ({format_hlc(machine.stamp)})",
        connectivity,
        *map(_highlight, failed),
    ]
    return f"<p>{'; '.join(parts)}.</p>"


def _peer_row(member: MemberStatus, status: PeerStatus) -> Sequence[str]:
    state = "leader" if member.id == status.leader else member.state
    return (
        escape(member.id),
        escape(state) if member.connected else _highlight("unreachable"),
        escape(member.region),
        escape(member.role),
        "" if member.replication_lag is None else str(member.replication_lag),
        f"{member.running} of {member.slots}",
        escape(member.version),
    )


def _queue_rows(machine: StateMachine) -> Iterable[Sequence[str]]:
    for queue, counts in machine.counts().items():
        yield escape(queue), *[str(counts.get(state, 0)) for state in _LIVE_STATES]


def _task_row(task: Task, machine: StateMachine) -> Sequence[str]:
    elapsed_s = max(0, wall_ms_of(machine.stamp) - wall_ms_of(task.started_stamp)) / 1000
    attempt = f"{task.attempt} (retry)" if task.attempt > 1 else str(task.attempt)
    return (
        task.id,
        escape(task.current_handler),
        escape(task.namespace),
        escape(task.peer),
        attempt,
        f"{elapsed_s:.1f} s",
    )


def _render_table(columns: Iterable[str], rows: Iterable[Sequence[str]]) -> str:
    head = "".join(f"<th>{name}</th>" for name in columns)
    body = "".join(f"<tr>{''.join(f'<td>{cell}</td>' for cell in row)}</tr>" for row in rows)
    return f"<table><tr>{head}</tr>{body}</table>"


def _highlight(text: str) -> str:
    return f'<span class="bad">{escape(text)}</span>'
