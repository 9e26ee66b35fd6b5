"""The HTTP route /api/timeline: what is new in the timeline of one home.  Its daemon decides what the user may see."""

import asyncio

import msgspec
from aiohttp import web

from omprotocol.errors import MosixError
from omprotocol.job_stays import TimelinePage
from omprotocol.process_rows import user_name
from openmosixview.json_requests import query_number
from openmosixview.process_lists import ProcessLists


class TimelineRoute:
    """The page keeps the stays, and passes `life` and `after` as the verb `timeline` takes them."""

    def __init__(self, lists: ProcessLists) -> None:
        self._lists = lists

    def add_to(self, app: web.Application) -> None:
        """Register the route with `app`."""
        app.router.add_get("/api/timeline", self._timeline)

    async def _timeline(self, request: web.Request) -> web.Response:
        home = int(query_number(request, "home", 0))
        args = {"life": request.query.get("life", "")[:64], "after": int(query_number(request, "after", 0))}
        try:
            page = msgspec.convert(await self._lists.ask(home, "timeline", args), TimelinePage)
        except msgspec.ValidationError as error:
            raise MosixError("bad-answer", f"The timeline cannot be read: {error}.") from None
        users = await asyncio.to_thread(lambda: {uid: user_name(uid) for uid in {stay.uid for stay in page.stays}})
        return web.json_response(msgspec.to_builtins(page) | {"users": users})
