"""What one handler or one initiator has done in a transaction.

A scope collects tickets, calls and the first failure, until it is closed for the reply or the commit. It judges none
of them, which is the node's job. It lives in a context variable, so it follows the code into tasks and into the
threads of asyncio, AnyIO and asgiref. Code that outlives the reply keeps the closed scope, and so cannot write.
"""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, replace
from functools import partial
from typing import NoReturn, override

from . import _wire
from ._errors import JoinError, Refusal, UsageError
from ._wire import Context, Failure

current: ContextVar[Scope | None] = ContextVar("unanimo", default=None)


@dataclass
class Call:
    """A call to a service. Its status is 0 until the whole reply has arrived."""

    number: str
    reply: tuple[int, str] = (0, "")


@dataclass(frozen=True)
class Ticket:
    participant: str
    name: str


@dataclass(frozen=True)
class Record:
    """What a scope held when it was closed."""

    calls: list[Call]
    tickets: list[Ticket]
    failure: Failure | None


class Scope:
    def __init__(self, context: Context, number: str = "", path: str = "") -> None:
        """An initiator has no `number`."""
        self.context = context
        self.number = number
        self.only_reads = False
        self._path = path
        self._expires = time.monotonic() + context.remaining_ms / 1000
        self._lock = threading.RLock()
        self._calls: list[Call] = []
        self._tickets: list[Ticket] = []
        self._open: list[str] = []
        self._failure: Failure | None = None
        self._record: Record | None = None

    def remaining(self) -> Context:
        return replace(self.context, remaining_ms=max(0, int((self._expires - time.monotonic()) * 1000)))

    def fail(self, failure: Failure) -> JoinError:
        """Dooms the transaction. The first failure with a cause is kept, because later ones are its consequences."""
        with self._lock:
            if self._failure is None or (failure.cause and not self._failure.cause):
                self._failure = failure
        return JoinError(failure.text)

    def fail_with(self, error: BaseException, participant: str = "") -> None:
        if not isinstance(error, Refusal):
            # The text of a foreign exception may hold data that the caller must not see.
            is_own = isinstance(error, JoinError | UsageError)
            self.fail(Failure("", str(error) if is_own else f"{type(error).__name__} was raised"))
        elif len(str(error).encode()) > _wire.MAX_VALUE:
            self.fail(Failure("", f"the value of a refusal has more than {_wire.MAX_VALUE} bytes: shorten it"))
        else:
            self.fail(Failure("refused", str(error), participant or self._participant(), str(error)))

    def start_call(self) -> tuple[Call, dict[str, str]]:
        """Numbers a call, and returns its headers."""
        with self._lock:
            self._check_open()
            context = self.remaining()
            if context.remaining_ms == 0:
                text = "the deadline has passed before a call: give the transaction a timeout that covers all calls"
                raise self.fail(Failure("deadline", text))
            call = Call(f"{self.number}.{len(self._calls) + 1}".removeprefix("."))
            if not _wire.is_call_number(call.number):
                raise self.fail(Failure("failed", f"calls nest deeper than {_wire.MAX_DEPTH}: look for a cycle"))
            self._calls.append(call)
        headers = {_wire.CONTEXT: str(context), _wire.CALL: call.number}
        return call, headers | ({_wire.PATH: self._path} if self._path else {})

    @contextmanager
    def block(self, participant: str) -> Iterator[Block]:
        """Counts an SQL transaction as open, and an exception that leaves it as a failure."""
        with self._lock:
            self._check_open()
            if not _wire.NAME.fullmatch(participant):
                raise self.fail(Failure("failed", "the participant's name is malformed: use letters, digits and ._-"))
            self._open.append(participant)
        try:
            yield Block(self, participant)
        except BaseException as error:
            self.fail_with(error, participant)
            raise
        finally:
            with self._lock:
                self._open.remove(participant)

    def check_may_prepare(self) -> None:
        with self._lock:
            self._check_open()
            if self._failure:
                raise JoinError(f"the transaction can only abort: {self._failure.text}")

    def add(self, ticket: Ticket) -> None:
        with self._lock:
            self._tickets.append(ticket)

    def close(self) -> Record:
        with self._lock:
            if self._record is None:
                if self._open:
                    text = "a joined SQL transaction is still open: end its block before the reply or the commit"
                    self.fail(Failure("failed", text, self._open[0]))
                self._record = Record([replace(call) for call in self._calls], [*self._tickets], self._failure)
            return self._record

    def _participant(self) -> str:
        with self._lock:
            return next(iter(self._open + [ticket.participant for ticket in self._tickets]), "")

    def _check_open(self) -> None:
        if self._record is not None:
            raise JoinError("the reply or the commit has begun: join and call before it, or use unanimo.outside()")


@dataclass(frozen=True)
class Block:
    """One joined SQL transaction of a scope."""

    scope: Scope
    participant: str

    def fail(self, text: str, cause: _wire.Cause = "failed") -> JoinError:
        return self.scope.fail(Failure(cause, text, self.participant))

    def prepared(self, ticket: str) -> None:
        self.scope.add(Ticket(self.participant, ticket))


@contextmanager
def entered(scope: Scope | None) -> Iterator[None]:
    token = current.set(scope)
    try:
        yield
    finally:
        current.reset(token)


def check_outside() -> None:
    if current.get() is not None:
        raise UsageError(
            "a transaction is running, and a second one would commit without it: "
            "if that is intended, start it within unanimo.outside()"
        )


def outside() -> AbstractContextManager[None]:
    """Runs a block apart from the transaction: what it writes, calls or submits stays even after an abort."""
    return entered(None)


def only_reads() -> None:
    """Says that this handler has nothing to commit. Otherwise a handler that neither joins nor calls is a failure."""
    if scope := current.get():
        scope.only_reads = True


def refuse(value: object) -> NoReturn:
    """Aborts the transaction with a JSON value, which the initiator finds in `Aborted.refusal`."""
    refusal = Refusal(value)
    # Flask and Django turn exceptions into replies before a middleware sees them.
    if scope := current.get():
        scope.fail_with(refusal)
    raise refusal


class Executor(ThreadPoolExecutor):
    """A thread pool whose jobs belong to the transaction of the code that submits them."""

    @override
    def submit[T, **P](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        return super().submit(copy_context().run, partial(fn, *args, **kwargs))
