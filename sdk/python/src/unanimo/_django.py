"""Joins with Django's ORM, over psycopg or PyMySQL, and refuses its commit hooks."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from . import _drivers, _guards, _outbox
from ._scope import Block, current
from ._wire import Failure

_HOOK = "an on_commit hook would run although the transaction may abort: use the outbox, with unanimo.send"
_NESTED = (
    "the block is within atomic() or a manual transaction: make it the outermost, "
    "and with ATOMIC_REQUESTS mark the view with non_atomic_requests"
)


@contextmanager
def django(participant: str, *, using: str = DEFAULT_DB_ALIAS) -> Iterator[BaseDatabaseWrapper]:
    """An `atomic` block or decorator that commits with the running transaction, or locally if there is none."""
    connection = connections[using]
    if (scope := current.get()) is None:
        with transaction.atomic(using):
            yield connection
        return
    with scope.block(participant) as block:
        if not connection.get_autocommit():
            raise block.fail(_NESTED)
        with transaction.atomic(using):
            driver = connection.connection
            try:
                with _drivers.joined(driver, block), _endings_reported(connection, block):
                    yield connection
                    if connection.needs_rollback:
                        raise block.fail(_guards.ENDED)
                    if connection.run_on_commit:
                        raise block.fail(_HOOK)
            finally:
                if _drivers.is_closed(driver):
                    connection.close()


@contextmanager
def _endings_reported(connection: BaseDatabaseWrapper, block: Block) -> Iterator[None]:
    """Django refuses `commit` and `rollback` in a block before the driver sees them, and that could be swallowed."""

    def refuse() -> None:
        raise block.fail(_guards.ENDED)

    vars(connection)["validate_no_atomic_block"] = refuse
    try:
        yield
    finally:
        del vars(connection)["validate_no_atomic_block"]


def send(connection: BaseDatabaseWrapper, message: _outbox.Message) -> None:
    with connection.cursor() as cursor:
        cursor.execute(_outbox.statement(connection.vendor), message)


_plain_on_commit = BaseDatabaseWrapper.on_commit


def _on_commit(connection: BaseDatabaseWrapper, *args: Any, **kwargs: Any) -> None:
    # After a block Django would run the hook at once, which is just as early.
    if scope := current.get():
        raise scope.fail(Failure("failed", _HOOK))
    _plain_on_commit(connection, *args, **kwargs)


setattr(BaseDatabaseWrapper, "on_commit", _on_commit)
