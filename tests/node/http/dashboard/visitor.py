"""A visitor of the dashboard that keeps cookies and submits forms, without a browser."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from html import unescape
from http.cookies import SimpleCookie
from urllib.parse import urljoin

from multidict import CIMultiDictProxy

from tests.node.http.conftest import Site


@dataclass
class Page:
    """The last response after following redirects."""

    status: int
    url: str
    headers: CIMultiDictProxy[str]
    html: str

    @property
    def text(self) -> str:
        return " ".join(unescape(re.sub(r"<[^>]*>", " ", self.html)).split())

    def hidden_fields(self, action: str) -> list[tuple[str, str]]:
        """Return the hidden fields of the first form that posts to `action`."""
        form = self.html.partition(f'method="post" action="{action}')[2].partition("</form>")[0]
        return [(name, unescape(value)) for name, value in re.findall(r'"hidden" name="(\w+)" value="([^"]*)"', form)]


class Visitor:
    def __init__(self, site: Site) -> None:
        self._site = site
        self.cookies: dict[str, str] = {}
        self.set_cookie_headers: list[str] = []

    async def get(self, url: str, **headers: str) -> Page:
        return await self._request("GET", urljoin("/ui/", url), None, headers)

    async def post(self, url: str, fields: Sequence[tuple[str, str]] = (), **headers: str) -> Page:
        """Submit a form. The CSRF token is added unless `fields` has one."""
        if "quorate_csrf" not in self.cookies:
            await self.get("login")
        if "csrf" not in dict(fields):
            fields = [*fields, ("csrf", self.cookies["quorate_csrf"])]
        return await self._request("POST", urljoin("/ui/", url), fields, headers)

    async def press(self, page: Page, label: str) -> Page:
        """Submit the first form on the page that has a button with this label."""
        form = next(form for form in re.findall(r"<form .*?</form>", page.html, re.S) if f">{label}</button>" in form)
        (action,) = re.findall(r' action="([^"]*)"', form)
        return await self.post(unescape(action), replace(page, html=form).hidden_fields(action))

    async def log_in(self, token: str) -> Page:
        return await self.post("login", [("token", token)])

    async def _request(
        self, method: str, url: str, fields: Sequence[tuple[str, str]] | None, headers: Mapping[str, str]
    ) -> Page:
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        sent["Cookie"] = "; ".join(f"{name}={value}" for name, value in self.cookies.items() if value)
        async with self._site.http.request(method, url, data=fields, headers=sent, allow_redirects=False) as response:
            for header in response.headers.getall("Set-Cookie", ()):
                self.set_cookie_headers.append(header)
                self.cookies.update({name: item.value for name, item in SimpleCookie(header).items()})
            if response.status != 303:
                return Page(response.status, url, response.headers, await response.text())
            location = response.headers["Location"]
        assert not location.startswith(("/", "http")), "only relative URLs work behind a path prefix"
        return await self._request("GET", urljoin(url, location), None, {})
