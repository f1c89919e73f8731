"""The middleware for WSGI."""

import sys
import traceback
from collections.abc import Callable, Iterable, Iterator
from http import HTTPStatus
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from . import _guards, _serving, _settings, _wire
from ._errors import Refusal
from ._scope import Scope, entered

_VARIABLES = {name: "HTTP_" + name.upper().replace("-", "_") for name in _wire.REQUEST_HEADERS}


class WSGIMiddleware:
    """Makes each request with `unanimo-context` a part of its caller's transaction."""

    def __init__(self, app: WSGIApplication, *, cluster: str | None = None) -> None:
        self._app = app
        self._cluster = _settings.cluster(cluster)
        _guards.install()

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        headers = {name: environ.pop(variable) for name, variable in _VARIABLES.items() if variable in environ}
        try:
            scope = _serving.open_scope(headers, self._cluster)
        except ValueError as error:
            return _reply(start_response, _serving.bad_context(error))
        if scope:
            return self._serve(scope, environ, start_response)
        try:
            return self._app(environ, start_response)
        except Refusal as refusal:
            return _reply(start_response, _serving.failed(refusal))

    def _serve(self, scope: Scope, environ: WSGIEnvironment, start_response: StartResponse) -> Iterator[bytes]:
        def start_with_reports(
            status: str, headers: list[tuple[str, str]], exc_info: Any = None, /
        ) -> Callable[[bytes], object]:
            others = [header for header in headers if header[0].lower() != _wire.BRANCH]
            code, branch = _serving.close_scope(scope, int(status[:3]))
            if code != int(status[:3]):
                status = f"{code} {HTTPStatus(code).phrase}"
            return start_response(status, [*others, (_wire.BRANCH, branch)], exc_info)

        body: Iterable[bytes] = ()
        try:
            with entered(scope):
                body = self._app(environ, start_with_reports)
                chunks = iter(body)
            while True:
                # The server's thread must not keep the scope between two chunks.
                with entered(scope):
                    chunk = next(chunks, None)
                if chunk is None:
                    break
                yield chunk
        except Exception as error:
            scope.fail_with(error)
            problem = _reply(start_with_reports, _serving.failed(error))
            if not isinstance(error, Refusal):
                traceback.print_exception(error, file=environ["wsgi.errors"])
            yield from problem
        finally:
            if hasattr(body, "close"):
                with entered(scope):
                    body.close()


def _reply(start_response: StartResponse, problem: _serving.Problem) -> list[bytes]:
    """Replies for the exception that is being handled. The server raises that again if the headers have left."""
    start_response(f"{problem.status.value} {problem.status.phrase}", problem.headers, sys.exc_info())
    return [problem.body]
