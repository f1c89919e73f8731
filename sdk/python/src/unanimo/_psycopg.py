"""Joins with psycopg, and guards its connections.

psycopg describes each exchange as a generator, which a connection drives with or without asyncio. The steps here are
such generators, too, so both kinds of connection share them.

Within a scope the guard makes every SQL transaction but the joined one read-only: `BEGIN` gets `READ ONLY`, and a
statement in autocommit gets a read-only transaction of its own. That also catches a flush after the prepare, so the
connection is left idle instead of in a read-only transaction. SQL that could undo this is refused by its text. The
guard changes no setting of the session, which behind a pooler would reach other clients.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, overload

from psycopg import AsyncConnection, AsyncCursor, BaseConnection, Connection, Cursor, Error, errors, generators, sql
from psycopg._cursor_base import BaseCursor
from psycopg.abc import PQGen
from psycopg.pq import ExecStatus, TransactionStatus

from . import _guards, _outbox, _statements
from ._errors import UsageError
from ._scope import Block, current

type AnyConnection = BaseConnection[Any]

_CONFLICTS = ("55P03", "40P01", "40001")
# The classes of SQLSTATE with which the prepare itself fails.
_PREPARE_ERRORS = ("08", "0A", "25", "34", "40", "5")
_OPEN = (TransactionStatus.INTRANS, TransactionStatus.INERROR, TransactionStatus.ACTIVE)


class _Mode(Enum):
    """How the latest SQL transaction of a connection began."""

    LOCAL = auto()
    READ_ONLY = auto()
    JOINED = auto()


@dataclass
class _State:
    mode: _Mode = _Mode.LOCAL
    block: Block | None = None
    # The guard has begun an SQL transaction for one statement, and has to end it.
    must_end: bool = False
    # The guard has made the implicit transaction of a pipeline read-only, which lasts until the next sync.
    must_sync: bool = False


def _state(connection: AnyConnection) -> _State:
    state: _State = vars(connection).get("_unanimo") or vars(connection).setdefault("_unanimo", _State())
    return state


@overload
def psycopg[R](connection: Connection[R], participant: str) -> AbstractContextManager[Connection[R]]: ...
@overload
def psycopg[R](connection: AsyncConnection[R], participant: str) -> AbstractAsyncContextManager[AsyncConnection[R]]: ...
def psycopg(connection: object, participant: str) -> object:
    """An SQL transaction that commits with the running transaction, or locally if there is none."""
    if isinstance(connection, Connection):
        return _block(connection, participant)
    if isinstance(connection, AsyncConnection):
        return _async_block(connection, participant)
    raise UsageError(f"cannot join a {type(connection).__name__}: pass a connection of psycopg 3")


@contextmanager
def _block[R](connection: Connection[R], participant: str) -> Iterator[Connection[R]]:
    if scope := current.get():
        with scope.block(participant) as block, joined(connection, block):
            yield connection
    else:
        with connection.transaction():
            yield connection
        # After an earlier statement, `transaction` was only a savepoint.
        if not connection._num_transactions:
            connection.commit()


@asynccontextmanager
async def _async_block[R](connection: AsyncConnection[R], participant: str) -> AsyncIterator[AsyncConnection[R]]:
    if scope := current.get():
        with scope.block(participant) as block:
            async with async_joined(connection, block):
                yield connection
    else:
        async with connection.transaction():
            yield connection
        if not connection._num_transactions:
            await connection.commit()


@contextmanager
def joined(connection: Connection[Any], block: Block) -> Iterator[None]:
    def run[T](step: PQGen[T]) -> T:
        with connection.lock:
            return connection.wait(step)

    with _reserved(connection, block):
        try:
            name = run(_join(connection, block))
            yield
            run(_prepare(connection, block, name))
        except BaseException:
            with _closed_on_failure(connection):
                run(connection._rollback_gen())
            raise


@asynccontextmanager
async def async_joined(connection: AsyncConnection[Any], block: Block) -> AsyncIterator[None]:
    async def run[T](step: PQGen[T]) -> T:
        async with connection.lock:
            return await connection.wait(step)

    with _reserved(connection, block):
        try:
            name = await run(_join(connection, block))
            yield
            await run(_prepare(connection, block, name))
        except BaseException:
            with _closed_on_failure(connection):
                await run(connection._rollback_gen())
            raise


@contextmanager
def _reserved(connection: AnyConnection, block: Block) -> Iterator[None]:
    state = _state(connection)
    is_open = connection.pgconn.transaction_status in _OPEN
    if state.block or connection._num_transactions or (is_open and state.mode is not _Mode.READ_ONLY):
        raise block.fail(_guards.ALREADY_OPEN)
    state.block = block
    try:
        yield
    finally:
        state.block = None


def _join(connection: AnyConnection, block: Block) -> PQGen[str]:
    join = sql.SQL("select unanimo_join({}, {})").format(str(block.scope.remaining()), block.participant)
    try:
        # Reads before the block have left a read-only transaction. A rollback would undo its settings.
        yield from connection._commit_gen()
        _state(connection).mode = _Mode.JOINED
        return (yield from _execute(connection, _plain_begin(connection) + b"; " + join.as_bytes(connection)))
    except errors.UndefinedFunction as error:
        raise block.fail(_guards.NO_AGENT) from error
    except Error as error:
        raise _failure(block, error) from error


def _prepare(connection: AnyConnection, block: Block, name: str) -> PQGen[None]:
    block.scope.check_may_prepare()
    if connection.pgconn.transaction_status != TransactionStatus.INTRANS or _state(connection).mode is not _Mode.JOINED:
        raise block.fail(_guards.ENDED)
    prepare = sql.SQL("close unanimo_guard; prepare transaction {}").format(name)
    try:
        yield from _execute(connection, prepare.as_bytes(connection))
    except errors.InvalidCursorName as error:
        raise block.fail(_guards.ENDED) from error
    except errors.FeatureNotSupported as error:
        remedy = "keep NOTIFY, LISTEN, temporary tables and holdable cursors out of the block"
        raise block.fail(f"{error.diag.message_primary}: {remedy}") from error
    except Error as error:
        if error.sqlstate and not error.sqlstate.startswith(_PREPARE_ERRORS):
            # Its text may quote rows, which the caller must not see.
            raise block.fail(f"a deferred constraint or trigger has failed with {error.sqlstate}") from error
        raise _failure(block, error) from error
    block.prepared(name.rpartition("/")[2])


@contextmanager
def _closed_on_failure(connection: AnyConnection) -> Iterator[None]:
    """If a rollback fails or is cancelled, the end of the session releases the locks."""
    try:
        yield
    except BaseException as error:
        connection.pgconn.finish()
        if not isinstance(error, Error):
            raise


def _execute(connection: AnyConnection, statements: bytes) -> PQGen[str]:
    """Runs several statements in one round trip, and returns the last one's value."""
    connection.pgconn.send_query(statements)
    last = (yield from generators.execute(connection.pgconn))[-1]
    if last.status == ExecStatus.FATAL_ERROR:
        raise errors.error_from_result(last, encoding=connection.info.encoding)
    return bytes(last.get_value(0, 0) or b"").decode() if last.ntuples else ""


def _failure(block: Block, error: Error) -> Exception:
    text = ": ".join(filter(None, [error.diag.message_primary, error.diag.message_hint])) or str(error)
    return block.fail(text, "busy" if error.sqlstate in _CONFLICTS else "failed")


def send(connection: object, message: _outbox.Message) -> None:
    if not isinstance(connection, Connection):
        raise UsageError("send takes a Connection: with an AsyncConnection, await unanimo.asend")
    with Cursor(connection) as cursor:
        cursor.execute(_outbox.statement("postgresql").encode(), message)


async def asend(connection: AsyncConnection[Any], message: _outbox.Message) -> None:
    async with AsyncCursor(connection) as cursor:
        await cursor.execute(_outbox.statement("postgresql").encode(), message)


# The guard. psycopg has no public hook before a statement, so pyproject.toml pins its minor version.

_plain_begin = BaseConnection._get_tx_start_command
_plain_start_query = BaseConnection._start_query
_plain_convert_query = BaseCursor._convert_query
_plain_wait = Connection.wait
_plain_async_wait = AsyncConnection.wait


def _note_begin(state: _State) -> bool:
    restricted = _guards.restricted(state.block)
    state.mode = _Mode.READ_ONLY if restricted else _Mode.LOCAL
    return restricted


def _begin(connection: AnyConnection) -> bytes:
    return _plain_begin(connection) + (b" READ ONLY" if _note_begin(_state(connection)) else b"")


def _start_query(connection: AnyConnection) -> PQGen[None]:
    state, pipeline = _state(connection), connection._pipeline
    if state.block:
        _guards.check_owner(state.block)
    if state.must_sync and not _guards.restricted(state.block):
        state.must_sync = False
        if pipeline:
            yield from pipeline._sync_gen()
    status = connection.pgconn.transaction_status
    if status in _OPEN and state.mode is _Mode.LOCAL:
        _guards.refuse_open_transaction()
    elif status == TransactionStatus.IDLE and connection.autocommit and _note_begin(state) and not pipeline:
        state.must_end = True
        yield from connection._exec_command(b"BEGIN READ ONLY")
    is_implicit = connection.autocommit and not connection._num_transactions and status != TransactionStatus.INERROR
    if pipeline and is_implicit and state.mode is _Mode.READ_ONLY and _guards.restricted(state.block):
        # The application may sync or commit between any two statements, so each one needs this.
        state.must_sync = True
        yield from connection._exec_command(b"select pg_catalog.set_config('transaction_read_only', 'on', true)")
    yield from _plain_start_query(connection)


def _convert_query(cursor: BaseCursor[Any, Any], *args: Any, **kwargs: Any) -> Any:
    query, connection = _plain_convert_query(cursor, *args, **kwargs), cursor._conn
    state = _state(connection)
    if _guards.restricted(block := state.block):
        is_open = block or connection._num_transactions or not connection.autocommit or not connection._pipeline
        if _statements.escapes(query.query, in_autocommit=not is_open):
            _guards.refuse_escape(block)
        if state.must_end and _statements.begins(query.query):
            # The application takes the guard's transaction over, and ends it.
            state.must_end = False
    return query


def _end_statement(connection: AnyConnection) -> PQGen[None]:
    """Ends the guard's transaction, unless a stream or a copy is still running."""
    state, status = _state(connection), connection.pgconn.transaction_status
    if state.must_end and status != TransactionStatus.ACTIVE:
        if status in _OPEN:
            # A rollback would undo a SET. After an error the server takes this for one.
            yield from connection._exec_command(b"COMMIT")
        state.must_end = False


def _guarded[T](connection: AnyConnection, step: PQGen[T]) -> PQGen[T]:
    # An interrupt may have left the previous step unfinished.
    yield from _end_statement(connection)
    try:
        result = yield from step
    except Exception:
        with suppress(Error):
            yield from _end_statement(connection)
        raise
    yield from _end_statement(connection)
    return result


def _observe(connection: AnyConnection, error: Error) -> None:
    """Sees every error before the application can swallow it."""
    block = _state(connection).block
    if isinstance(error, errors.ReadOnlySqlTransaction | errors.InvalidTransactionTermination):
        _guards.report_stray_write(error, block)
    elif error.sqlstate in _CONFLICTS:
        _guards.report_conflict(error.diag.message_primary, block)
    elif block and "unanimo.commit_is_forbidden" in (error.diag.message_primary or ""):
        error.add_note(f"unanimo: {block.fail(_guards.ENDED)}")


def _wait(connection: Connection[Any], gen: PQGen[Any], *args: Any, **kwargs: Any) -> Any:
    try:
        return _plain_wait(connection, _guarded(connection, gen), *args, **kwargs)
    except Error as error:
        _observe(connection, error)
        raise


async def _async_wait(connection: AsyncConnection[Any], gen: PQGen[Any], *args: Any, **kwargs: Any) -> Any:
    try:
        return await _plain_async_wait(connection, _guarded(connection, gen), *args, **kwargs)
    except Error as error:
        _observe(connection, error)
        raise


setattr(BaseConnection, "_get_tx_start_command", _begin)
setattr(BaseConnection, "_start_query", _start_query)
setattr(BaseCursor, "_convert_query", _convert_query)
setattr(Connection, "wait", _wait)
setattr(AsyncConnection, "wait", _async_wait)
