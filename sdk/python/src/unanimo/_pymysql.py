"""Joins with PyMySQL, on MySQL and MariaDB, and guards its connections.

Within a scope the guard makes a session read-only before any statement that is not in the joined transaction. The
session stays so until its next statement outside of a scope, or its next block.
"""

import secrets
from collections.abc import Iterator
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
_IN_TRANSACTION = 0x0001
_IN_READ_ONLY_TRANSACTION = 0x2000
_XID_FORMAT = 30062


@dataclass
class _Session:
    """What is known about one session at the server. A reconnect begins another."""

    socket: object
    block: Block | None = None
    read_only: bool = False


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
        if session.read_only:
            # Reads before the block may have left a read-only transaction.
            connection.rollback()
            _set_access(connection, read_only=False)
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
        with suppress(MySQLError):
            _plain_query(connection, f"xa end {xid}")
        _leave(connection, f"xa rollback {xid}")
        raise
    session.block = None
    block.prepared(ticket)
    _leave(connection)


def _leave(connection: Any, *first: str) -> None:
    left = False
    try:
        with suppress(MySQLError):
            for statement in (*first, "call unanimo_leave()", "rollback"):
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
_plain_begin = Connection.begin
_plain_read_packet = vars(Connection)["_read_packet"]


def _set_access(connection: Any, *, read_only: bool) -> None:
    _plain_query(connection, f"set session transaction read {'only' if read_only else 'write'}")
    # The setting does not reach a transaction that is open.
    if read_only and connection.server_status & (_IN_TRANSACTION | _IN_READ_ONLY_TRANSACTION) == _IN_TRANSACTION:
        _plain_query(connection, "set session transaction read write")
        _guards.refuse_open_transaction()
    _session(connection).read_only = read_only


def _guard(connection: Connection[Any]) -> None:
    session = _session(connection)
    if session.block is None and session.read_only != _guards.restricted(None):
        _set_access(connection, read_only=not session.read_only)


def _query(connection: Connection[Any], sql: Any, unbuffered: bool = False) -> Any:
    _guard(connection)
    return _plain_query(connection, sql, unbuffered)


def _begin(connection: Connection[Any]) -> None:
    _guard(connection)
    _plain_begin(connection)


def _read_packet(connection: Connection[Any], *args: Any, **kwargs: Any) -> Any:
    """Sees every error before the application can swallow it."""
    try:
        return _plain_read_packet(connection, *args, **kwargs)
    except MySQLError as error:
        code, block = next(iter(error.args), None), _session(connection).block
        if code == _WRITE_WHILE_READ_ONLY:
            _guards.report_stray_write(error, block)
        elif code in _CONFLICTS:
            _guards.report_conflict(error.args[-1], block)
        elif code == _FORBIDDEN_IN_BRANCH and block:
            error.add_note(f"unanimo: {block.fail(_guards.ENDED)}")
        raise


setattr(Connection, "query", _query)
setattr(Connection, "begin", _begin)
setattr(Connection, "_read_packet", _read_packet)
