"""psycopg. The blocking pool is in autocommit and the asynchronous one is not, so the kit meets both guards."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, override

from psycopg import AsyncConnection, Connection
from psycopg_pool import AsyncConnectionPool, ConnectionPool

import unanimo

from . import POOL_SIZE, DriverHandle, Handle


class Psycopg:
    def __init__(self, url: str, participant: str) -> None:
        self._pool = ConnectionPool(url, max_size=POOL_SIZE, kwargs={"autocommit": True}, open=True)
        self._participant = participant

    @asynccontextmanager
    async def borrow(self) -> AsyncIterator[Handle]:
        with self._pool.connection() as connection:
            yield _Handle(connection, self._participant)


class AsyncPsycopg:
    def __init__(self, url: str, participant: str) -> None:
        self._pool = AsyncConnectionPool(url, max_size=POOL_SIZE, open=False)
        self._participant = participant

    @asynccontextmanager
    async def borrow(self) -> AsyncIterator[Handle]:
        await self._pool.open()
        async with self._pool.connection() as connection:
            yield _AsyncHandle(connection, self._participant)


@dataclass
class _Handle(DriverHandle):
    connection: Connection[Any]
    participant: str

    @override
    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        with unanimo.psycopg(self.connection, self.participant):
            yield

    @override
    @asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        with self.connection.transaction():
            yield

    @override
    async def execute(self, statement: str, *values: str) -> Any:
        cursor = self.connection.execute(statement, values or None)
        return cursor.description and cursor.fetchone()

    @override
    async def commit(self) -> None:
        self.connection.commit()

    @override
    async def rollback(self) -> None:
        self.connection.rollback()

    @override
    async def send(self, **message: Any) -> None:
        unanimo.send(self.connection, **message)


@dataclass
class _AsyncHandle(DriverHandle):
    connection: AsyncConnection[Any]
    participant: str

    @override
    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        async with unanimo.psycopg(self.connection, self.participant):
            yield

    @override
    async def execute(self, statement: str, *values: str) -> Any:
        cursor = await self.connection.execute(statement, values or None)
        return cursor.description and await cursor.fetchone()

    @override
    async def commit(self) -> None:
        await self.connection.commit()

    @override
    async def rollback(self) -> None:
        await self.connection.rollback()

    @override
    async def send(self, **message: Any) -> None:
        await unanimo.asend(self.connection, **message)
