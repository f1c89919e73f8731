"""The middleware for ASGI."""

from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from . import _guards, _serving, _settings, _wire
from ._errors import Refusal
from ._scope import Scope, entered

type Message = MutableMapping[str, Any]
type Receive = Callable[[], Awaitable[Message]]
type Send = Callable[[Message], Awaitable[None]]

_REQUEST_HEADERS = {name.encode() for name in _wire.REQUEST_HEADERS}
_BRANCH = _wire.BRANCH.encode()
_SERVED = "unanimo.served"


class Middleware:
    """Makes each request with `unanimo-context` a part of its caller's transaction."""

    def __init__(self, app: Callable[..., Awaitable[None]], *, cluster: str | None = None) -> None:
        self._app = app
        self._cluster = _settings.cluster(cluster)
        _guards.install()

    async def __call__(self, request: Message, receive: Receive, send: Send) -> None:
        if request["type"] != "http":
            await self._app(request, receive, send)
            return
        if _SERVED in request:
            # An outer middleware, such as that of the app that has mounted this one, has taken the headers.
            await self._app(request, receive, send)
            return
        request[_SERVED] = True
        try:
            scope = _serving.open_scope(_take_headers(request), self._cluster)
        except ValueError as error:
            await _reply(send, _serving.bad_context(error))
            return
        if scope:
            await self._serve(scope, request, receive, send)
        else:
            await self._serve_locally(request, receive, send)

    async def _serve(self, scope: Scope, request: Message, receive: Receive, send: Send) -> None:
        held: list[Message] = []
        size = 0

        async def hold(message: Message) -> None:
            nonlocal size
            size += len(message.get("body", b""))
            _serving.check_held_reply(scope, size)
            held.append(message)

        async def send_with_reports(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = [header for header in message.get("headers", ()) if header[0].lower() != _BRANCH]
                status, branch = _serving.close_scope(scope, message["status"])
                message = {**message, "status": status, "headers": [*headers, (_BRANCH, branch.encode())]}
            await send(message)

        try:
            with entered(scope):
                await self._app(request, receive, hold)
        except Exception as error:
            scope.fail_with(error)
            await _reply(send_with_reports, _serving.failed(error))
            if not isinstance(error, Refusal):
                raise
        else:
            for message in held:
                await send_with_reports(message)

    async def _serve_locally(self, request: Message, receive: Receive, send: Send) -> None:
        started = False

        async def note_and_send(message: Message) -> None:
            nonlocal started
            started |= message["type"] == "http.response.start"
            await send(message)

        try:
            # A server may start a request in a copy of the previous one's context.
            with entered(None):
                await self._app(request, receive, note_and_send)
        except Refusal as refusal:
            if started:
                raise
            await _reply(send, _serving.failed(refusal))


def _take_headers(request: Message) -> dict[str, str]:
    taken: dict[str, list[str]] = {}
    others = []
    for name, value in request["headers"]:
        if name.lower() in _REQUEST_HEADERS:
            taken.setdefault(name.lower().decode(), []).append(value.decode("latin-1"))
        else:
            others.append((name, value))
    request["headers"] = others
    return {name: ",".join(values) for name, values in taken.items()}


async def _reply(send: Send, problem: _serving.Problem) -> None:
    headers = [(name.encode(), value.encode()) for name, value in problem.headers]
    await send({"type": "http.response.start", "status": problem.status.value, "headers": headers})
    await send({"type": "http.response.body", "body": problem.body})
