"""PyMySQL in autocommit. It has no pool, so a stack of idle connections is one."""

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, override
from urllib.parse import unquote, urlsplit

from pymysql.connections import Connection

import unanimo

from . import DriverHandle, Handle


class PyMySQL:
    def __init__(self, url: str, participant: str) -> None:
        self._url = urlsplit(url)
        self._participant = participant
        self._idle: deque[Connection[Any]] = deque()

    @asynccontextmanager
    async def borrow(self) -> AsyncIterator[Handle]:
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = Connection(
                host=self._url.hostname,
                port=self._url.port or 3306,
                user=unquote(self._url.username or ""),
                password=unquote(self._url.password or ""),
                database=self._url.path[1:],
                autocommit=True,
            )
        try:
            yield _Handle(connection, self._participant)
        finally:
            if connection.open:
                self._idle.append(connection)


@dataclass
class _Handle(DriverHandle):
    connection: Connection[Any]
    participant: str

    @override
    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        with unanimo.pymysql(self.connection, self.participant):
            yield

    @override
    @asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        self.connection.begin()
        try:
            yield
        finally:
            self.connection.commit()

    @override
    async def execute(self, statement: str, *values: str) -> Any:
        with self.connection.cursor() as cursor:
            cursor.execute(statement, values or None)
            return cursor.fetchone()

    @override
    async def commit(self) -> None:
        self.connection.commit()

    @override
    async def rollback(self) -> None:
        self.connection.rollback()

    @override
    async def send(self, **message: Any) -> None:
        unanimo.send(self.connection, **message)
