"""The table `conform_rows`, through each driver and ORM."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Protocol, override

POOL_SIZE = 16


class Handle(ABC):
    """A connection or a session."""

    @abstractmethod
    def block(self) -> AbstractAsyncContextManager[None]: ...
    @abstractmethod
    async def execute(self, statement: str, *values: str) -> Any: ...
    @abstractmethod
    async def read(self, row: str) -> int | None: ...
    @abstractmethod
    async def insert(self, row: str) -> None: ...
    @abstractmethod
    async def add(self, row: str) -> None: ...
    @abstractmethod
    async def overwrite(self, row: str) -> None: ...
    @abstractmethod
    async def commit(self) -> None: ...
    @abstractmethod
    async def rollback(self) -> None: ...
    @abstractmethod
    async def send(self, **message: Any) -> None: ...
    @abstractmethod
    def on_commit(self, hook: Callable[[], None]) -> None: ...

    @asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        """An SQL transaction of the stack's own, which the SDK makes read-only. Most begin with the first statement."""
        yield
        await self.commit()

    async def configure(self, statement: str) -> None:
        """Runs a statement before a block, which takes the same connection."""
        await self.execute(statement)


class Store(Protocol):
    def borrow(self) -> AbstractAsyncContextManager[Handle]: ...


class DriverHandle(Handle):
    """A connection without an ORM, whose `execute` returns the first row."""

    @override
    async def read(self, row: str) -> int | None:
        found = await self.execute("select n from conform_rows where id = %s", row)
        return int(found[0]) if found else None

    @override
    async def insert(self, row: str) -> None:
        await self.execute("insert into conform_rows values (%s, 1)", row)

    @override
    async def add(self, row: str) -> None:
        await self.execute("update conform_rows set n = n + 1 where id = %s", row)

    @override
    async def overwrite(self, row: str) -> None:
        await self.execute("update conform_rows set n = 2 where id = %s", row)
        await self.commit()

    @override
    def on_commit(self, hook: Callable[[], None]) -> None:
        """A driver has no commit hooks."""
