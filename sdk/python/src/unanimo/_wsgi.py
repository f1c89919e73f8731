"""The middleware for WSGI."""

import sys
import traceback
from collections.abc import Callable, Iterable
from http import HTTPStatus
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from . import _guards, _serving, _settings, _wire
from ._errors import Refusal
from ._scope import Scope, entered

type Headers = list[tuple[str, str]]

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

    def _serve(self, scope: Scope, environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
        try:
            status, headers, body = self._run(scope, environ)
        except Exception as error:
            scope.fail_with(error)
            problem = _serving.failed(error)
            status, headers, body = _status_line(problem.status), problem.headers, problem.body
            if not isinstance(error, Refusal):
                traceback.print_exception(error, file=environ["wsgi.errors"])
        code, branch = _serving.close_scope(scope, int(status[:3]))
        if code != int(status[:3]):
            status = _status_line(HTTPStatus(code))
        others = [header for header in headers if header[0].lower() != _wire.BRANCH]
        start_response(status, [*others, (_wire.BRANCH, branch)])
        return [body]

    def _run(self, scope: Scope, environ: WSGIEnvironment) -> tuple[str, Headers, bytes]:
        """Runs the application to its end, and returns its reply."""
        starts: list[tuple[str, Headers]] = []
        body = bytearray()

        def hold(chunk: bytes) -> None:
            body.extend(chunk)
            _serving.check_held_reply(scope, len(body))

        def start(status: str, headers: Headers, exc_info: Any = None) -> Callable[[bytes], None]:
            if exc_info and body:
                raise exc_info[1]
            starts.append((status, headers))
            return hold

        with entered(scope):
            chunks = self._app(environ, start)
            try:
                for chunk in chunks:
                    hold(chunk)
            finally:
                if hasattr(chunks, "close"):
                    chunks.close()
        return *starts[-1], bytes(body)


def _status_line(status: HTTPStatus) -> str:
    return f"{status.value} {status.phrase}"


def _reply(start_response: StartResponse, problem: _serving.Problem) -> list[bytes]:
    """Replies for the exception that is being handled. The server raises that again if the headers have left."""
    start_response(_status_line(problem.status), problem.headers, sys.exc_info())
    return [problem.body]
