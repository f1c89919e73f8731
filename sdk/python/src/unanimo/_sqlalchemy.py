"""Joins with SQLAlchemy, over psycopg or PyMySQL.

The block owns the connection and its transaction, and lends both to the session. So the session's `commit` only runs
its hooks and flushes, and whatever the session does, the connection cannot return to the pool while it is joined.
"""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from typing import Any, overload

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session
lazy from sqlalchemy.ext.asyncio import AsyncSession

from . import _drivers, _guards, _outbox
from ._errors import UsageError
from ._scope import Block, current
lazy from . import _psycopg

_HOOK = "an after_commit hook would run although the transaction may abort: use the outbox, with unanimo.send"


@overload
def sqlalchemy[S: Session](sessions: Callable[[], S], participant: str) -> AbstractContextManager[S]: ...
@overload
def sqlalchemy[S: AsyncSession](sessions: Callable[[], S], participant: str) -> AbstractAsyncContextManager[S]: ...
def sqlalchemy(sessions: Callable[[], Any], participant: str) -> object:
    """A new session that commits with the running transaction, or locally if there is none."""
    session = sessions()
    return _block(session, participant) if isinstance(session, Session) else _async_block(session, participant)


@contextmanager
def _block[S: Session](session: S, participant: str) -> Iterator[S]:
    if (scope := current.get()) is None:
        with session, session.begin():
            yield session
        return
    with scope.block(participant) as block:
        if session.in_transaction() or session.twophase:
            raise block.fail("the session is in a transaction, or has twophase set: pass a plain sessionmaker")
        with session.get_bind().engine.connect() as connection, session, _joined(connection, block):
            with _lent(connection, session, block):
                yield session
            session.commit()


@asynccontextmanager
async def _async_block[S: AsyncSession](session: S, participant: str) -> AsyncIterator[S]:
    block = _block(session.sync_session, participant)
    await session.run_sync(lambda _: block.__enter__())
    try:
        yield session
    except BaseException as error:
        await session.run_sync(lambda _, e: block.__exit__(type(e), e, e.__traceback__), error)
        raise
    await session.run_sync(lambda _: block.__exit__(None, None, None))


@contextmanager
def _joined(connection: Connection, block: Block) -> Iterator[None]:
    pooled: Any = connection.connection.dbapi_connection
    driver = connection.connection.driver_connection
    connection.begin()
    try:
        with _awaited(pooled, block) if connection.dialect.is_async else _drivers.joined(driver, block):
            yield
    finally:
        if _drivers.is_closed(driver):
            connection.invalidate()


@contextmanager
def _awaited(pooled: Any, block: Block) -> Iterator[None]:
    """Drives the join of an asynchronous connection from SQLAlchemy's greenlet."""
    if "psycopg" not in _drivers.libraries(pooled.driver_connection):
        raise block.fail("an AsyncSession can join only through psycopg 3: use a URL with postgresql+psycopg")
    joined = _psycopg.async_joined(pooled.driver_connection, block)
    pooled.run_async(lambda _: joined.__aenter__())
    try:
        yield
    except BaseException as error:
        pooled.run_async(lambda _, e=error: joined.__aexit__(type(e), e, e.__traceback__))
        raise
    pooled.run_async(lambda _: joined.__aexit__(None, None, None))


@contextmanager
def _lent(connection: Connection, session: Session, block: Block) -> Iterator[None]:
    def check_hooks() -> None:
        if session.dispatch.after_commit:
            raise block.fail(_HOOK)

    def refuse_commit(_: Session) -> None:
        check_hooks()
        if not session.in_nested_transaction():
            raise block.fail(_guards.ENDED)

    mode, session.join_transaction_mode = session.join_transaction_mode, "rollback_only"
    transaction = session.begin()
    session.connection(bind_arguments={"bind": connection})
    session.join_transaction_mode = mode
    event.listen(session, "before_commit", refuse_commit)
    try:
        yield
    finally:
        event.remove(session, "before_commit", refuse_commit)
    if session.get_transaction() is not transaction or not transaction.is_active:
        raise block.fail(_guards.ENDED)
    # A flush may register hooks.
    session.flush()
    check_hooks()


def send(session: object, message: _outbox.Message) -> None:
    connection = session.connection() if isinstance(session, Session) else session
    if not isinstance(connection, Connection):
        raise UsageError("send takes a Session or a Connection: with an AsyncSession, await unanimo.asend")
    connection.exec_driver_sql(_outbox.statement(connection.dialect.name), message).close()


async def asend(session: AsyncSession, message: _outbox.Message) -> None:
    await session.run_sync(send, message)
