"""Writes messages into the outbox, through whichever library holds the SQL transaction."""

from importlib import import_module
from typing import Any
from uuid import UUID

from ._drivers import libraries
from ._errors import UsageError

type Message = tuple[str, str, str, bytes]

_LIBRARIES = ("psycopg", "pymysql", "sqlalchemy", "django")


def statement(vendor: str) -> str:
    return f"{'select' if vendor == 'postgresql' else 'call'} unanimo_send(%s, %s, %s, %s)"


def send(connection: object, *, topic: str, key: str | int | UUID, type: str, payload: bytes | str) -> None:
    """Sends a message if the SQL transaction of a connection or a session commits, joined or not."""
    _adapter(connection).send(connection, _message(topic, key, type, payload))


async def asend(connection: object, *, topic: str, key: str | int | UUID, type: str, payload: bytes | str) -> None:
    """`send` for psycopg's `AsyncConnection` and SQLAlchemy's `AsyncSession`."""
    await _adapter(connection).asend(connection, _message(topic, key, type, payload))


def _message(topic: str, key: str | int | UUID, type: str, payload: bytes | str) -> Message:
    # PostgreSQL converts no number to a text, and reads the backslashes of a text as escapes of bytes.
    text = str(key) if isinstance(key, int | UUID) else key
    return topic, text, type, payload.encode() if isinstance(payload, str) else payload


def _adapter(connection: object) -> Any:
    for library in _LIBRARIES:
        if library in libraries(connection):
            return import_module(f"._{library}", __package__)
    raise UsageError(f"cannot send through a {type(connection).__name__}: pass the block's connection or session")
