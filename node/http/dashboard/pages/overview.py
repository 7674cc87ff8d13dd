"""The overview page."""

from quorate.node.http.dashboard.page import PageRequest, View, page


@page("overview")
async def show_overview(_request: PageRequest) -> View:
    return View("overview.html")
