"""Carries the transaction on the calls of an HTTPX client."""

from collections.abc import Iterator
from contextlib import contextmanager
from inspect import iscoroutinefunction
from typing import Any, Protocol

from . import _wire
from ._errors import UsageError
from ._scope import Call, Scope, current

# A redirect would discard the first reply's reports, and a streamed body could break off after the commit.
_WHOLE_REPLY = {"follow_redirects": False, "stream": False}


class HTTPXClient(Protocol):
    def send(self, request: Any) -> Any: ...
    def build_request(self, method: str, url: str) -> Any: ...


def wrap[C: HTTPXClient](client: C) -> C:
    """Makes the calls of a `Client` or `AsyncClient` of httpx or httpx2 part of the running transaction, if any."""
    if not hasattr(client, "build_request"):
        raise UsageError(f"cannot wrap a {type(client).__name__}: pass a Client or an AsyncClient of httpx or httpx2")
    if "send" in vars(client):
        raise UsageError("the client is wrapped already: wrap it once, where it is made")
    plain: Any = client.send

    def send(request: Any, **options: Any) -> Any:
        if (scope := current.get()) is None:
            return plain(request, **options)
        with _numbered(scope, request) as call:
            return _record(call, plain(request, **options | _WHOLE_REPLY))

    async def asend(request: Any, **options: Any) -> Any:
        if (scope := current.get()) is None:
            return await plain(request, **options)
        with _numbered(scope, request) as call:
            return _record(call, await plain(request, **options | _WHOLE_REPLY))

    vars(client)["send"] = asend if iscoroutinefunction(plain) else send
    return client


@contextmanager
def _numbered(scope: Scope, request: Any) -> Iterator[Call]:
    call, headers = scope.start_call()
    request.headers.update(headers)
    try:
        yield call
    finally:
        # The application may send the same request again, even after the transaction.
        for name in headers:
            request.headers.pop(name, None)


def _record(call: Call, response: Any) -> Any:
    call.reply = (response.status_code, ",".join(response.headers.get_list(_wire.BRANCH)))
    return response
