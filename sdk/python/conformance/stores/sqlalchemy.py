"""SQLAlchemy's ORM. An insert is only added to the session, so the block has to flush it."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, override

from sqlalchemy import URL, create_engine, event, make_url
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

import unanimo

from . import POOL_SIZE, Handle


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "conform_rows"
    id: Mapped[str] = mapped_column(primary_key=True)
    n: Mapped[int]


def _with_driver(url: str) -> URL:
    return make_url(url).set(drivername="mysql+pymysql" if url.startswith("mysql") else "postgresql+psycopg")


class SQLAlchemy:
    def __init__(self, url: str, participant: str) -> None:
        self.sessions = sessionmaker(create_engine(_with_driver(url), pool_size=POOL_SIZE))
        self.participant = participant

    @asynccontextmanager
    async def borrow(self) -> AsyncIterator[Handle]:
        handle = _Handle(self)
        try:
            yield handle
        finally:
            handle.session.close()


class AsyncSQLAlchemy:
    def __init__(self, url: str, participant: str) -> None:
        self.sessions = async_sessionmaker(create_async_engine(_with_driver(url), pool_size=POOL_SIZE))
        self.participant = participant

    @asynccontextmanager
    async def borrow(self) -> AsyncIterator[Handle]:
        handle = _AsyncHandle(self)
        try:
            yield handle
        finally:
            await handle.async_session.close()


class _SessionHandle(Handle):
    session: Session

    async def run[T](self, step: Callable[[Session], T]) -> T:
        return step(self.session)

    @override
    async def execute(self, statement: str, *values: str) -> None:
        await self.run(Session.flush)
        await self.run(lambda session: session.connection().exec_driver_sql(statement, values or None))

    @override
    async def configure(self, statement: str) -> None:
        # A block has a session of its own.
        await self.execute(statement)
        await self.commit()

    @override
    async def read(self, row: str) -> int | None:
        found = await self.run(lambda session: session.get(Row, row))
        return found.n if found else None

    @override
    async def insert(self, row: str) -> None:
        self.session.add(Row(id=row, n=1))

    @override
    async def add(self, row: str) -> None:
        found = await self.run(lambda session: session.get_one(Row, row, with_for_update=True))
        found.n += 1

    @override
    async def overwrite(self, row: str) -> None:
        # The row is only prepared, so a select would not find it.
        await self.run(lambda session: session.query(Row).filter_by(id=row).update({"n": 2}))
        await self.commit()

    @override
    async def commit(self) -> None:
        await self.run(Session.commit)

    @override
    async def rollback(self) -> None:
        await self.run(Session.rollback)

    @override
    def on_commit(self, hook: Callable[[], None]) -> None:
        event.listen(self.session, "after_commit", lambda _: hook())


class _Handle(_SessionHandle):
    def __init__(self, store: SQLAlchemy) -> None:
        self.store = store
        self.session = store.sessions()

    @override
    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        with unanimo.sqlalchemy(self.store.sessions, self.store.participant) as self.session:
            yield

    @override
    async def send(self, **message: Any) -> None:
        unanimo.send(self.session, **message)


class _AsyncHandle(_SessionHandle):
    def __init__(self, store: AsyncSQLAlchemy) -> None:
        self.store = store
        self.async_session = store.sessions()
        self.session = self.async_session.sync_session

    @override
    async def run[T](self, step: Callable[[Session], T]) -> T:
        return await self.async_session.run_sync(step)

    @override
    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        async with unanimo.sqlalchemy(self.store.sessions, self.store.participant) as self.async_session:
            self.session = self.async_session.sync_session
            yield

    @override
    async def send(self, **message: Any) -> None:
        await unanimo.asend(self.async_session, **message)
