"""Keeps writes from committing locally while a transaction runs.

The guards sit in the drivers' connection classes, below every pool and ORM, so there is no connection that a service
could forget to wrap. Importing an adapter installs its guard. Without a scope a guard lets every statement pass.
"""

import sys
from contextlib import suppress
from functools import cache
from importlib import import_module

from ._scope import Block, current
from ._wire import Failure

NO_AGENT = "no agent has ever served this database: start one with `unanimo agent`"
ENDED = "the block has committed, rolled back or swallowed an SQL error: let errors and the end of the block do that"
ALREADY_OPEN = "the connection is in another SQL transaction: commit or roll that back first, and do not nest blocks"
_STRAY_WRITE = "a write outside of the joined transaction was refused: move it into a block, or into unanimo.outside()"
_FOREIGN = "code outside of the transaction has used the connection of an open block: give that code another one"
_ESCAPE = (
    "this SQL could commit by itself: do not make a transaction writable, chain it, or end it among other statements, "
    "and keep CALL and DO out of pipelines"
)


def install() -> None:
    _install_drivers()
    if "django" in sys.modules:
        import_module("._django", __package__)


@cache
def _install_drivers() -> None:
    for driver in ("psycopg", "pymysql"):
        with suppress(ImportError):
            import_module(driver)
        if driver in sys.modules:
            import_module(f"._{driver}", __package__)


def restricted(block: Block | None) -> bool:
    """Whether a connection, which may be in a block, must not begin a writing transaction of its own."""
    return block is not None or current.get() is not None


def report_stray_write(error: Exception, block: Block | None) -> None:
    if scope := block.scope if block else current.get():
        scope.fail(Failure("failed", ENDED, block.participant) if block else Failure("failed", _STRAY_WRITE))
        error.add_note(f"unanimo: {ENDED if block else _STRAY_WRITE}")


def check_owner(block: Block) -> None:
    """A statement of another request, or within `outside`, would share the outcome of the block."""
    if current.get() is not block.scope:
        raise block.fail(_FOREIGN)


def refuse_escape(block: Block | None) -> None:
    if scope := block.scope if block else current.get():
        raise scope.fail(Failure("failed", _ESCAPE))


def report_conflict(message: object, block: Block | None) -> None:
    if block:
        block.fail(f"{message}; try again, and let only one call of a transaction lock a row", "busy")


def refuse_open_transaction() -> None:
    """An SQL transaction that began before the scope may write, so it gets no statement within the scope."""
    if scope := current.get():
        raise scope.fail(Failure("failed", ALREADY_OPEN))
