"""The part of serving a call that ASGI and WSGI share: the request's headers, and the reply's.

Frameworks run code after they have replied, such as a teardown that commits a session. So both middlewares hold the
reply of a transaction's call until the application has returned, and its reports cover that code, too.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus

from . import _wire
from ._errors import Refusal
from ._json import dumps
from ._scope import Scope
from ._wire import Context, Failure

_IDLE = Failure("", "the handler has neither joined nor made a call: if it only reads, call unanimo.only_reads()")
_REDIRECTED = Failure("failed", "a handler that has joined or made a call cannot redirect: reply with another status")
_REDIRECTS = (301, 302, 303, 307, 308)
_MAX_REPLY_MIB = 64


def open_scope(headers: Mapping[str, str], cluster: str) -> Scope | None:
    """Raises `ValueError` if the handler must not see the call."""
    if _wire.CONTEXT not in headers:
        return None
    context = Context.parse(headers[_wire.CONTEXT])
    if context.cluster != cluster:
        raise ValueError(f"the context is of cluster {context.cluster}, not {cluster}: check UNANIMO_CLUSTER")
    if context.remaining_ms == 0:
        raise ValueError("the context has expired: give the transaction a timeout whose deadline covers all calls")
    if not _wire.is_call_number(headers.get(_wire.CALL, "")):
        raise ValueError(f"the number of the call is missing or damaged: pass the header {_wire.CALL} on unchanged")
    return Scope(context, headers[_wire.CALL], headers.get(_wire.PATH, ""))


def check_held_reply(scope: Scope, size: int) -> None:
    """Ends a stream that would otherwise be held forever."""
    if size > _MAX_REPLY_MIB << 20:
        text = f"the reply has more than {_MAX_REPLY_MIB} MiB: call this route outside of the transaction"
        raise scope.fail(Failure("failed", text))
    if scope.remaining().remaining_ms == 0:
        text = "the deadline has passed before the reply: give the transaction a timeout that covers all calls"
        raise scope.fail(Failure("deadline", text))


def close_scope(scope: Scope, status: int) -> tuple[int, str]:
    """Returns the status to send instead of the handler's, and the reply's `unanimo-branch`."""
    record, context, number = scope.close(), scope.context, scope.number
    reports = [context.joined(number, ticket.participant, ticket.name) for ticket in record.tickets]
    for call in record.calls:
        call_status, branch = call.reply
        reports += filter(None, [branch, context.replied(call.number, call_status)])
    failure = record.failure
    # A client that follows a redirect discards its reports, and would commit without this call's work.
    if reports and status in _REDIRECTS:
        status, failure = 500, failure if failure and failure.cause else _REDIRECTED
    if failure:
        reports.append(context.refused(number, failure))
    if not reports:
        reports.append(context.untouched(number) if scope.only_reads else context.refused(number, _IDLE))
    return status, ",".join(reports)


@dataclass(frozen=True)
class Problem:
    """A reply that the middleware writes itself."""

    status: HTTPStatus
    body: bytes

    @property
    def headers(self) -> list[tuple[str, str]]:
        return [("content-type", "application/problem+json"), ("content-length", str(len(self.body)))]


def bad_context(error: ValueError) -> Problem:
    return _problem(HTTPStatus.BAD_REQUEST, cause="failed", effect="none", detail=str(error))


def failed(error: Exception) -> Problem:
    if isinstance(error, Refusal):
        return _problem(HTTPStatus.CONFLICT, cause="refused", effect="abort", detail=str(error), refusal=error.value)
    return _problem(HTTPStatus.INTERNAL_SERVER_ERROR, cause="failed", effect="abort", detail="the handler has failed")


def _problem(status: HTTPStatus, **fields: object) -> Problem:
    return Problem(status, dumps({"status": status, "title": status.phrase} | fields).encode())
