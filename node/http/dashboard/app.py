"""Serves the dashboard's pages, actions and files, also for other shards.

This module also handles login sessions, cookies and protection against cross-site requests.

Invariants:
- The browser receives a random session ID, never the token.
- A session has no authority of its own. Its token is verified on every request, so revoking the token ends it.
- Sessions are local to one peer and end when it restarts.
- A page contacts another shard only if it shows that shard, and waits at most two seconds for one that is unreachable.
"""

import asyncio
import hashlib
import secrets
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from importlib.resources import files
from typing import Any, Final, NamedTuple, cast
from urllib.parse import parse_qsl, quote, unquote, urlencode

from aiohttp import web
from aiohttp.web_request import BaseRequest
from multidict import MultiDict

from quorate.api import cluster, namespaces
from quorate.node.admission.errors import ProblemError, invalid_field, too_large
from quorate.node.http.authentication import Authenticator
from quorate.node.http.connection import HttpConnection
from quorate.node.http.cross_shard.status import fetch_status
from quorate.node.http.dashboard.api_client import ApiClient, Dispatch
from quorate.node.http.dashboard.page import HANDLERS, HOME, LONE_MENU, MENU, PageRequest, Redirect, View, safe_page_url
from quorate.node.http.dashboard.rendering import render
from quorate.node.http.service import HttpService
from quorate.node.security.authorization import identify
from quorate.scheduling.model.shards import ShardMap

Frame = dict[str, Any]
"""The template variables that all pages share."""

SESSION_S: Final = 12 * 3600
MAX_SESSIONS_PER_PRINCIPAL: Final = 50
"""The oldest session of a principal ends when it opens more. No principal can end the sessions of another."""


class _Session(NamedTuple):
    principal: str
    token: str
    expires_at: float


class LoginSessions:
    """Maps session IDs to tokens. `now` is monotonic time in seconds."""

    def __init__(self) -> None:
        self._sessions: dict[str, _Session] = {}

    def open(self, principal: str, token: str, now: float) -> str:
        """Start a session for a verified token, and return its ID."""
        self._sessions = {key: session for key, session in self._sessions.items() if session.expires_at > now}
        own = [key for key, session in self._sessions.items() if session.principal == principal]
        if len(own) >= MAX_SESSIONS_PER_PRINCIPAL:
            self.close(own[0])
        session_id = secrets.token_urlsafe(32)
        self._sessions[session_id] = _Session(principal, token, now + SESSION_S)
        return session_id

    def find_token(self, session_id: str, now: float) -> str | None:
        session = self._sessions.get(session_id)
        return session.token if session is not None and session.expires_at > now else None

    def close(self, session_id: str) -> None:
        self._sessions.pop(session_id, None)


MERGED_PAGES: Final = frozenset({"tasks", "workflows", "queues", "schedules"})
"""The pages that list the items of all shards unless the visitor selects one."""
_SHARD_TABLE_PAGES: Final = frozenset({"overview", "cluster"})
_BULK_ACTIONS: Final = frozenset({"confirm-tasks", "change-tasks"})
_ROUTED_BY_ID: Final = frozenset({"task", "change-task"})


def _select_shard(name: str, request: PageRequest, shard_map: ShardMap) -> str:
    if name in _ROUTED_BY_ID:
        return shard_map.shard_of_id(request.require("id")) or ""
    of_schedule = request.query.get("schedule", "").partition("/")[0]
    if namespace := request.form.get("namespace") or request.namespace or of_schedule:
        # The error page for a foreign namespace must not reveal its shard.
        allowed = request.caller.permissions.namespaces
        return shard_map.shard_of(namespace) if allowed is None or namespace in allowed else request.cluster.shard
    if related := request.query.get("parent") or request.query.get("root"):
        return shard_map.shard_of_id(related) or ""
    shard = request.query.get("shard", "" if name in MERGED_PAGES | _BULK_ACTIONS else request.cluster.shard)
    if shard and shard not in shard_map.names:
        raise invalid_field("shard", f"this cluster has no shard {shard[:64]!r}")
    return shard


HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
}
STATIC_TYPES: Final = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}
MAX_FORM_BYTES: Final = 512 * 1024
MAX_ANONYMOUS_FORM_BYTES: Final = 16 * 1024
MAX_FIELDS: Final = 256
MAX_NOTICE_CHARS: Final = 300
MAX_WAITING_PAGES: Final = 32
"""The number of pages that may wait to be rendered. Further requests get 429."""
MAX_WAITING_LOGIN_PAGES: Final = 8
"""The lower limit for the login page, so that unauthenticated callers cannot lock out visitors who have logged in."""
MAX_LISTED_NAMESPACES: Final = 200
CSRF_COOKIE: Final = "quorate_csrf"
NOTICE_COOKIE: Final = "quorate_notice"
THEME_COOKIE: Final = "quorate_theme"
REFRESH_HEADER: Final = "Quorate-Refresh"
"""Marks the requests with which an open page updates itself."""


class Dashboard:
    """Handles all requests for `/ui` and the paths below it, and redirects the root URL."""

    def __init__(self, service: HttpService, authenticator: Authenticator, dispatch: Dispatch) -> None:
        self._service = service
        self._authenticator = authenticator
        self._dispatch = dispatch
        self._sessions = LoginSessions()
        # Only the default shard knows its unassigned namespaces. Remembering them saves a request on most pages.
        self._seen_namespaces: set[str] = set()
        # Browsers do not separate cookies by port, and several peers can share a host.
        self._session_cookie = f"quorate_session_{service.peer.id}"
        self._static = {file.name: file.read_bytes() for file in (files(__package__) / "static").iterdir()}
        self._static_version = hashlib.blake2b(b"".join(self._static.values()), digest_size=6).hexdigest()
        # Rendering in a thread lets the event loop send heartbeats while a large page is being rendered.
        self._renderer = ThreadPoolExecutor(1, "quorate-dashboard")
        self._waiting_pages = 0

    def close(self) -> None:
        self._renderer.shutdown(wait=False, cancel_futures=True)

    async def handle(self, raw: BaseRequest) -> web.StreamResponse:
        """Respond to a request. Raise `ProblemError` if it does not come from a page of the dashboard."""
        if raw.method in ("GET", "HEAD"):
            self._authenticator.check_host(raw.headers)  # Other sites may link to a page.
        else:
            self._authenticator.check_origin(raw.headers)
        name = raw.rel_url.raw_path.removeprefix("/ui")
        if name in ("", "/"):
            return self._redirect(raw, Redirect(HOME if raw.path == "/ui/" else f"ui/{HOME}"))
        name = name.removeprefix("/")
        if name in self._static:
            headers = {**HEADERS, "Cache-Control": "max-age=86400"}
            content_type = STATIC_TYPES[name.rpartition(".")[2]] + "; charset=utf-8"
            return self._service.responses.build(self._static[name], content_type, headers=headers)
        frame: Frame = {"page": name if ("GET", name) in HANDLERS else "", "request": None, "shards": ()}
        frame["root"] = "../" * name.count("/")  # Lets the error page of a nested path use relative URLs.
        try:
            result = await self._route(raw, name, frame)
        except ProblemError as problem:
            result = View("error.html", {"problem": problem.to_info()}, problem.status)
        if isinstance(result, web.StreamResponse):
            return result
        return self._redirect(raw, result) if isinstance(result, Redirect) else await self._render(raw, result, frame)

    async def _route(self, raw: BaseRequest, name: str, frame: Frame) -> View | Redirect | web.StreamResponse:
        """Run the page's handler. Add the variables that all pages share to `frame` as they become known."""
        method = "GET" if raw.method == "HEAD" else raw.method
        if "/" in name:
            raise _no_such_page(name)
        query = {key: value for key, value in _parse_fields(raw.rel_url.raw_query_string).items() if value}
        if name == "login":
            return await self._log_in(raw, query)
        here = f"{name}?{urlencode(query)}" if query else name
        session_id = raw.cookies.get(self._session_cookie, "")
        token = self._sessions.find_token(session_id, self._service.peer.now())
        authorization = raw.headers.get("Authorization") if token is None else f"Bearer {token}"
        try:
            principal = self._authenticator.authenticate(authorization, cast(HttpConnection, raw.protocol))
        except ProblemError:
            self._sessions.close(session_id)
            if method == "GET" and (method, name) not in HANDLERS and name != "download":
                raise _no_such_page(name) from None
            return Redirect("login?" + urlencode({"next": safe_page_url(here)}))
        frame.update(here=here, logged_in=token is not None)
        form = await self._read_form(raw, MAX_FORM_BYTES) if method == "POST" else MultiDict[str]()
        if (method, name) == ("POST", "logout"):
            self._sessions.close(session_id)
            return Redirect("login")
        api = ApiClient(self._dispatch, raw, self._service.settings, authorization)
        if (raw.method, name) == ("GET", "download"):
            return await api.download(query.get("id", "-"))
        caller = identify(self._service.settings.principals, principal)
        shards = self._service.shards
        local_api = api.for_shard(shards.local)
        shard_map = shards.map if shards.enabled else None
        status = await local_api.get(cluster.STATUS)
        request = PageRequest(api, caller, local_api, status.peer, status, query, form, self._now(), shard_map)
        frame.update(request=request, namespaces=await _list_namespaces(request))
        if (method, name) not in HANDLERS:
            raise _no_such_page(name)
        try:
            return await (self._run_sharded if shard_map else self._run_handler)(method, name, request, frame)
        except ProblemError as problem:
            if method == "GET":
                raise
            return Redirect(request.back, f"{problem.to_info().title}: {problem.detail}", failed=True)

    async def _run_sharded(self, method: str, name: str, request: PageRequest, frame: Frame) -> View | Redirect:
        """Select the shard of a page, and add the other shards to the variables that all pages share."""
        shard_map = self._service.shards.map
        is_scoped = request.caller.is_namespace_scoped
        request = replace(request, shard=_select_shard(name, request, shard_map))
        running = self._run_handler(method, name, request, frame)
        try:
            if name not in _SHARD_TABLE_PAGES and (request.shard or name not in MERGED_PAGES):
                return await running
            result, status = await asyncio.gather(running, request.api.get(cluster.STATUS))
            frame["shards"] = status.shards
            if not is_scoped:
                self._seen_namespaces = {namespace for shard in status.shards for namespace in shard.namespaces}
            return result
        finally:
            if not is_scoped:
                frame["namespaces"] = sorted({*frame["namespaces"], *shard_map.namespaces, *self._seen_namespaces})

    async def _run_handler(self, method: str, name: str, request: PageRequest, frame: Frame) -> View | Redirect:
        frame["request"] = request = replace(request, api=request.api.for_shard(request.shard))
        if request.shard not in ("", request.cluster.shard):
            if (await fetch_status(self._service, request.shard)).state == "unreachable":
                notice = f"Shard {request.shard} is unreachable. Nothing was changed."
                return View("unreachable.html") if method == "GET" else Redirect(request.back, notice, failed=True)
            frame["request"] = request = replace(request, cluster=await request.api.get(cluster.STATUS))
        return await HANDLERS[method, name](request)

    async def _log_in(self, raw: BaseRequest, query: Mapping[str, str]) -> View | Redirect:
        destination = safe_page_url(query.get("next"))
        if raw.method != "POST":
            return View("login.html", {"next": destination})
        token = (await self._read_form(raw, MAX_ANONYMOUS_FORM_BYTES)).get("token", "").strip()
        try:
            principal = self._authenticator.authenticate(f"Bearer {token}", cast(HttpConnection, raw.protocol))
        except ProblemError:
            notice = "This token is not valid for this cluster, or it has been revoked."
            return Redirect("login?" + urlencode({"next": destination}), notice, failed=True)
        self._sessions.close(raw.cookies.get(self._session_cookie, ""))
        session_id = self._sessions.open(principal, token, self._service.peer.now())
        return Redirect(destination, session_id=session_id)

    async def _read_form(self, raw: BaseRequest, limit_bytes: int) -> MultiDict[str]:
        """Read a form and verify that its CSRF token equals the one in the cookie."""
        if raw.content_length is None or raw.content_length > limit_bytes:
            raise too_large("Content-Length", f"a form must declare a length of at most {limit_bytes:,} bytes")
        try:
            async with asyncio.timeout(self._service.settings.limits.body_s):
                form = _parse_fields((await raw.read()).decode("ascii", "replace"))
        except TimeoutError:
            raise ProblemError(408, "request_timeout", "timed out waiting for the form") from None
        expected = raw.cookies.get(CSRF_COOKIE, "").encode(errors="replace")
        if not expected or not secrets.compare_digest(expected, form.get("csrf", "").encode()):
            raise ProblemError(403, "forbidden", "the form has expired or is not from this site; reload the page")
        return form

    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._service.peer.wall_ms() / 1000, UTC)

    def _redirect(self, raw: BaseRequest, redirect: Redirect) -> web.Response:
        headers = {**HEADERS, "Location": redirect.location}
        response = self._service.responses.build(b"", "text/plain", status=303, headers=headers)
        if redirect.session_id:
            _set_cookie(raw, response, self._session_cookie, redirect.session_id)
        if redirect.notice:
            notice = ("!" if redirect.failed else "+") + redirect.notice[:MAX_NOTICE_CHARS]
            _set_cookie(raw, response, NOTICE_COOKIE, quote(notice, safe="", errors="replace"))
        return response

    async def _render(self, raw: BaseRequest, view: View, frame: Frame) -> web.Response:
        is_authenticated = "logged_in" in frame
        if self._waiting_pages >= (MAX_WAITING_PAGES if is_authenticated else MAX_WAITING_LOGIN_PAGES):
            raise ProblemError(429, "too_many", "this peer is rendering too many dashboard pages; retry shortly")
        csrf = raw.cookies.get(CSRF_COOKIE) or secrets.token_urlsafe(24)
        notice = "" if REFRESH_HEADER in raw.headers else unquote(raw.cookies.get(NOTICE_COOKIE, ""))
        theme = raw.cookies.get(THEME_COOKIE)
        context = {
            "logged_in": False,
            **frame,
            "csrf": csrf,
            "menu": LONE_MENU if self._service.settings.is_lone else MENU,
            "merged_pages": MERGED_PAGES,
            "notice": notice[1:],
            "notice_failed": notice.startswith("!"),
            "now": self._now(),
            "static_version": self._static_version,
            "theme": theme if theme in ("light", "dark") else "",
            **view.context,
        }
        self._waiting_pages += 1
        try:
            body = await asyncio.get_running_loop().run_in_executor(self._renderer, render, view.template, context)
        finally:
            self._waiting_pages -= 1
        response = self._service.responses.build(body, "text/html; charset=utf-8", status=view.status, headers=HEADERS)
        if not raw.cookies.get(CSRF_COOKIE):
            _set_cookie(raw, response, CSRF_COOKIE, csrf)
        if notice:
            _set_cookie(raw, response, NOTICE_COOKIE, "; Max-Age=0")
        return response


async def _list_namespaces(request: PageRequest) -> list[str]:
    """Return the namespaces that the visitor can select."""
    names = request.caller.permissions.namespaces
    if names is None:
        listing = await request.local_api.get(namespaces.LIST, limit=MAX_LISTED_NAMESPACES)
        names = frozenset(["default", request.namespace or "default", *(item.name for item in listing.namespaces)])
    return sorted(names)


def _no_such_page(name: str) -> ProblemError:
    return ProblemError(404, "not_found", f"the dashboard has no page {name[:100]!r}")


def _parse_fields(text: str) -> MultiDict[str]:
    try:
        return MultiDict(parse_qsl(text, keep_blank_values=True, errors="strict", max_num_fields=MAX_FIELDS))
    except ValueError:
        raise ProblemError(400, "bad_request", f"expected at most {MAX_FIELDS} UTF-8 parameters") from None


def _set_cookie(raw: BaseRequest, response: web.Response, name: str, value: str) -> None:
    """Set a cookie without a path. The browser then limits it to the dashboard's directory, whatever the prefix."""
    secure = raw.secure or raw.headers.get("X-Forwarded-Proto") == "https"
    response.headers.add("Set-Cookie", f"{name}={value}; HttpOnly; SameSite=Lax{'; Secure' if secure else ''}")
