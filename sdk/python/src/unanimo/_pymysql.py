"""Joins with PyMySQL, on MySQL and MariaDB, and guards its connections.

Within a scope the guard runs every statement that is not in the joined transaction in a read-only XA transaction, which
neither DDL nor a procedure can leave. That stands in for the application's SQL transaction, and ends where it would.
"""

import re
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from pymysql import MySQLError
from pymysql.connections import Connection

from . import _guards, _outbox
from ._scope import Block, current

_CONFLICTS = (1205, 1213, 1020)
_NO_SUCH_PROCEDURE = 1305
_FORBIDDEN_IN_BRANCH = 1399
_WORK_OUTSIDE_OF_BRANCH = 1400
_WRITE_WHILE_READ_ONLY = 1792
_IN_TRANSACTION = 1568
_XID_FORMAT = 30062
_LEAVE = ("call unanimo_leave()", "rollback")
_BEGIN = re.compile(r"\s*(begin(\s+work)?|start\s+transaction\b[\w\s,]*)[\s;]*", re.IGNORECASE)
_END = re.compile(r"\s*(commit|rollback)(\s+work)?[\s;]*", re.IGNORECASE)


@dataclass
class _Session:
    """What is known about one session at the server. A reconnect begins another."""

    socket: object
    block: Block | None = None
    # The XID of the guard's open transaction, and whether the application has asked for it with `begin`.
    reading: str | None = None
    begun: bool = False


def _session(connection: Any) -> _Session:
    session: _Session | None = vars(connection).get("_unanimo")
    if session is None or session.socket is not connection._sock:
        session = connection._unanimo = _Session(connection._sock)
    return session


@contextmanager
def pymysql[C: Connection[Any]](connection: C, participant: str) -> Iterator[C]:
    """An SQL transaction that commits with the running transaction, or locally if there is none.

    MariaDB keeps a prepared branch on its session, so there the connection reconnects after a joined block.
    """
    if scope := current.get():
        try:
            with scope.block(participant) as block, joined(connection, block):
                yield connection
        finally:
            if not connection.open:
                # The next use of the connection reports a server that is gone.
                with suppress(MySQLError):
                    connection.connect()
        return
    if connection.get_autocommit():
        connection.begin()
    try:
        yield connection
    except BaseException:
        with suppress(MySQLError):
            connection.rollback()
        raise
    connection.commit()


@contextmanager
def joined(connection: Connection[Any], block: Block) -> Iterator[None]:
    """Leaves the connection idle, or closed if it must not be used again."""
    session, context = _session(connection), block.scope.remaining()
    if session.block:
        raise block.fail(_guards.ALREADY_OPEN)
    ticket = f"{context.transaction}.{secrets.token_hex(6)}.{context.remaining_ms}"
    xid = f"{_list(connection, ticket, f'{context.cluster}/{block.participant}')}, {_XID_FORMAT}"
    with _explained(block):
        _end_reading(connection)
        _plain_query(connection, f"xa start {xid}")
    session.block = block
    try:
        with _explained(block):
            _plain_query(connection, f"call unanimo_join({_list(connection, str(context), block.participant, ticket)})")
        yield
        block.scope.check_may_prepare()
        with _explained(block):
            _plain_query(connection, f"xa end {xid}")
            _plain_query(connection, f"xa prepare {xid}")
    except BaseException:
        session.block = None
        _roll_back(connection, xid, *_LEAVE)
        raise
    session.block = None
    block.prepared(ticket)
    _run_or_close(connection, *_LEAVE)


def _roll_back(connection: Connection[Any], xid: str, *then: str) -> None:
    # After a deadlock the XA transaction has ended already.
    with suppress(MySQLError):
        _plain_query(connection, f"xa end {xid}")
    _run_or_close(connection, f"xa rollback {xid}", *then)


def _run_or_close(connection: Any, *statements: str) -> None:
    left = False
    try:
        with suppress(MySQLError):
            for statement in statements:
                _plain_query(connection, statement)
            left = True
    finally:
        if not left and connection.open:
            connection.close()
            # The pool closes it, too, which PyMySQL would take for a mistake.
            connection._closed = False


def _list(connection: Connection[Any], *values: str) -> str:
    return ", ".join(connection.escape(value) for value in values)


@contextmanager
def _explained(block: Block) -> Iterator[None]:
    try:
        yield
    except MySQLError as error:
        known = {_NO_SUCH_PROCEDURE: _guards.NO_AGENT, _WORK_OUTSIDE_OF_BRANCH: _guards.ALREADY_OPEN}
        raise block.fail(known.get(error.args[0]) or str(error.args[-1]) or "the connection is closed") from error


def send(connection: Connection[Any], message: _outbox.Message) -> None:
    with connection.cursor() as cursor:
        cursor.execute(_outbox.statement("mysql"), message)


# The guard. PyMySQL has no public hook for errors, so pyproject.toml pins its minor version.

_plain_query = Connection.query
_plain_next_result = Connection.next_result
_plain_begin = Connection.begin
_plain_read_packet = vars(Connection)["_read_packet"]


def _begin_reading(connection: Connection[Any], *, begun: bool) -> None:
    xid = f"'{secrets.token_hex(16)}'"
    try:
        _plain_query(connection, "set transaction read only")
        _plain_query(connection, f"xa start {xid}")
    except MySQLError as error:
        if error.args[0] in (_IN_TRANSACTION, _WORK_OUTSIDE_OF_BRANCH):
            _guards.refuse_open_transaction()
        raise
    session = _session(connection)
    session.reading, session.begun = xid, begun


def _end_reading(connection: Connection[Any]) -> None:
    session = _session(connection)
    xid, session.reading = session.reading, None
    if xid:
        _roll_back(connection, xid)


def _end_statement(connection: Any) -> None:
    """In autocommit the guard's transaction ends with the statement's last result, or else before the next one."""
    session, result = _session(connection), connection._result
    if session.reading and not _lasts(connection) and not (result and (result.has_next or result.unbuffered_active)):
        _end_reading(connection)
        connection._result = result


def _lasts(connection: Connection[Any]) -> bool:
    return _session(connection).begun or not connection.get_autocommit()


def _query(connection: Connection[Any], sql: Any, unbuffered: bool = False) -> Any:
    if block := _session(connection).block:
        _guards.check_owner(block)
        return _plain_query(connection, sql, unbuffered)
    text = sql if isinstance(sql, str) else ""
    if not _guards.restricted(None) or _END.fullmatch(text):
        _end_reading(connection)
        return _plain_query(connection, sql, unbuffered)
    if _BEGIN.fullmatch(text):
        _begin(connection)
        return 0
    if not (_session(connection).reading and _lasts(connection)):
        _end_reading(connection)
        _begin_reading(connection, begun=False)
    try:
        return _plain_query(connection, sql, unbuffered)
    finally:
        _end_statement(connection)


def _next_result(connection: Connection[Any], unbuffered: bool = False) -> Any:
    try:
        return _plain_next_result(connection, unbuffered)
    finally:
        _end_statement(connection)


def _begin(connection: Connection[Any]) -> None:
    _end_reading(connection)
    if _guards.restricted(None) and not _session(connection).block:
        _begin_reading(connection, begun=True)
    else:
        _plain_begin(connection)


def _after_reading(plain: Callable[[Connection[Any]], None]) -> Callable[[Connection[Any]], None]:
    def method(connection: Connection[Any]) -> None:
        _end_reading(connection)
        plain(connection)

    return method


def _read_packet(connection: Connection[Any], *args: Any, **kwargs: Any) -> Any:
    """Sees every error before the application can swallow it."""
    try:
        return _plain_read_packet(connection, *args, **kwargs)
    except MySQLError as error:
        code, block = next(iter(error.args), None), _session(connection).block
        if code == _WRITE_WHILE_READ_ONLY or (code == _FORBIDDEN_IN_BRANCH and _session(connection).reading):
            _guards.report_stray_write(error, block)
        elif code in _CONFLICTS:
            _guards.report_conflict(error.args[-1], block)
        elif code == _FORBIDDEN_IN_BRANCH and block:
            error.add_note(f"unanimo: {block.fail(_guards.ENDED)}")
        raise


setattr(Connection, "query", _query)
setattr(Connection, "next_result", _next_result)
setattr(Connection, "begin", _begin)
for _name in ("commit", "rollback", "_send_autocommit_mode"):
    setattr(Connection, _name, _after_reading(getattr(Connection, _name)))
setattr(Connection, "_read_packet", _read_packet)
