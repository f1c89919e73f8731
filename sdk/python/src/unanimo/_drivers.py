"""Finds the adapter for the driver's connection below an ORM."""

from contextlib import AbstractContextManager
from typing import Any

from ._scope import Block
lazy from . import _psycopg, _pymysql


def libraries(connection: object) -> set[str]:
    """The packages that define the connection's class and its bases."""
    return {base.__module__.partition(".")[0] for base in type(connection).__mro__}


def joined(connection: Any, block: Block) -> AbstractContextManager[None]:
    if "psycopg" in libraries(connection):
        return _psycopg.joined(connection, block)
    if "pymysql" in libraries(connection):
        return _pymysql.joined(connection, block)
    raise block.fail(f"cannot join through {type(connection).__module__}: connect with psycopg 3 or PyMySQL")


def is_closed(connection: Any) -> bool:
    return not connection.open if "pymysql" in libraries(connection) else bool(getattr(connection, "closed", False))
