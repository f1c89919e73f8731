"""Interactive transactions: the application calls services and joins databases, and the node judges the replies."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from typing import Self

from . import _guards
from ._client import Client, Key, answer_within, backoff, default_client, in_thread, milliseconds, parse_key
from ._errors import Aborted, AlreadyCommitted, Refusal, Rejected, Unknown, UsageError
from ._json import dumps
from ._outcome import Answer, Committed, committed, outcome
from ._scope import Record, Scope, check_outside, entered
from ._wire import Context

# Even a transaction with a short timeout waits through an election for its outcome.
_MIN_WAIT = 5.0


class Transaction:
    """One attempt, for `with` or `async with`. It commits at the end of the block, and aborts after an exception."""

    #: The transaction's id, from the start of the block.
    id: str
    #: The commit, from the end of the block.
    outcome: Committed

    def __init__(self, key: Key | None, timeout: float, client: Client | None) -> None:
        #: Any JSON value. Under a key the cluster keeps it for later callers.
        self.result: object = None
        self._key = None if key is None else parse_key(key)
        self._timeout_ms = milliseconds(timeout)
        self._wait = max(timeout, _MIN_WAIT)
        self._client = client or default_client()
        self._branches: dict[str, object] = {}
        self._exits = ExitStack()
        _guards.install()

    def add(self, branch: str, operation: object) -> None:
        """Adds a one-shot operation for a further participant, as in `submit`."""
        if branch in self._branches:
            raise UsageError(f"the transaction has a branch {branch} already: combine the two operations")
        self._branches[branch] = operation

    def __enter__(self) -> Self:
        self._check_unused()
        return self._start(self._begin())

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self._finish(self._stop(), error)

    async def __aenter__(self) -> Self:
        self._check_unused()
        return self._start(await in_thread(self._begin))

    async def __aexit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        record = self._stop()
        await in_thread(lambda: self._finish(record, error))

    def _check_unused(self) -> None:
        check_outside()
        if hasattr(self, "id"):
            raise UsageError("this transaction has run: call unanimo.transaction() for each attempt")

    def _begin(self) -> Answer:
        return self._client.request("/begin", {"timeout_ms": self._timeout_ms}, key=self._key, timeout=self._wait)

    def _start(self, answer: Answer) -> Self:
        if answer["outcome"] != "begun":
            raise self._raised(answer)
        self.id = answer["transaction"]
        self._after = {"after": answer["after"]} if answer.get("after") else {}
        self._scope = Scope(Context.parse(answer["context"]))
        self._exits.enter_context(entered(self._scope))
        return self

    def _stop(self) -> Record:
        self._exits.close()
        return self._scope.close()

    def _finish(self, record: Record, error: BaseException | None) -> None:
        if error is None:
            self._commit(record)
        elif isinstance(error, Refusal):
            refusal = {"refusal": error.value, "message": str(error)}
            raise self._raised(self._end("abort", self._calls(record, error), refusal)) from error
        else:
            self._abort(record, error)

    def _commit(self, record: Record) -> None:
        fields: dict[str, object] = {"branches": self._branches} if self._branches else {}
        if self._key:
            fields["result"] = self.result
        try:
            dumps(self.result)
            answer = self._end("commit", self._calls(record, None), fields)
        except Rejected, TypeError, ValueError:
            # No commit has been accepted, so the services would keep their locks until the deadline.
            with suppress(Rejected, Unknown):
                self._end("abort", self._calls(record, None), {})
            raise
        if answer["outcome"] != "committed" or answer["transaction"] != self.id:
            raise self._raised(answer)
        self.outcome = committed({"result": self.result} | answer)

    def _abort(self, record: Record, error: BaseException) -> None:
        """Returns if `error` is the best explanation, and raises a better one."""
        try:
            answer = self._end("abort", self._calls(record, error), {})
        except (Rejected, Unknown) as failure:
            error.add_note(f"unanimo: transaction {self.id} cannot commit, but its abort has failed: {failure}")
            return
        if isinstance(error, Exception) and answer.get("cause") != "requested":
            raise self._raised(answer) from error

    def _calls(self, record: Record, error: BaseException | None) -> list[dict[str, object]]:
        """The initiator's own tickets and its failure get the numbers after those of its calls."""
        context = self._scope.context
        replies = [call.reply for call in record.calls]
        for ticket in record.tickets:
            replies.append((200, context.joined(str(len(replies) + 1), ticket.participant, ticket.name)))
        # An exception that the initiator sees anyway, and its own refusal, need no report.
        if record.failure and not (error is not None and record.failure.cause in ("", "refused")):
            replies.append((500, context.refused(str(len(replies) + 1), record.failure)))
        return [{"status": status, "branch": branch or None} if status else {} for status, branch in replies]

    def _end(self, verb: str, calls: list[dict[str, object]], fields: dict[str, object]) -> Answer:
        wait = self._wait if verb == "commit" else _MIN_WAIT
        body = {"calls": calls, "timeout_ms": answer_within(wait), **self._after, **fields}
        return self._client.request(f"/{self.id}/{verb}", body, key=self._key, transaction=self.id, timeout=wait)

    def _raised(self, answer: Answer) -> Aborted | AlreadyCommitted:
        decision = outcome(answer)
        if isinstance(decision, Aborted):
            return decision
        self.outcome = decision
        return AlreadyCommitted(decision)


def transaction(*, key: Key | None = None, timeout: float = 30, client: Client | None = None) -> Transaction:
    """One attempt, whose calls and blocks have `timeout` seconds. Raises `Aborted`, `Unknown` or `AlreadyCommitted`."""
    return Transaction(key, timeout, client)


class _Retries:
    """Repeats attempts under a key while their cause may pass and time remains."""

    def __init__(self, key: Key | None, timeout: float) -> None:
        self._deadline = time.monotonic() + (0 if key is None else timeout)
        self._pauses = backoff()

    def pause_after(self, aborted: Aborted) -> float:
        pause = next(self._pauses)
        if aborted.final or not aborted.may_pass or time.monotonic() + pause >= self._deadline:
            raise aborted
        return pause


def interact(
    work: Callable[[Transaction], object], *, key: Key | None = None, timeout: float = 30, client: Client | None = None
) -> Committed:
    """Runs `work` in a transaction, with its return value as the result.

    Under a key it repeats attempts whose cause may pass, for up to `timeout` seconds, and returns an earlier commit
    without running `work`.
    """
    retries = _Retries(key, timeout)
    while True:
        attempt = Transaction(key, timeout, client)
        try:
            with attempt:
                attempt.result = work(attempt)
        except AlreadyCommitted:
            # `work` may have raised it for another key.
            if not hasattr(attempt, "outcome"):
                raise
        except Aborted as aborted:
            time.sleep(retries.pause_after(aborted))
            continue
        return attempt.outcome


async def ainteract(
    work: Callable[[Transaction], Awaitable[object]],
    *,
    key: Key | None = None,
    timeout: float = 30,
    client: Client | None = None,
) -> Committed:
    """`interact` for asyncio."""
    retries = _Retries(key, timeout)
    while True:
        attempt = Transaction(key, timeout, client)
        try:
            async with attempt:
                attempt.result = await work(attempt)
        except AlreadyCommitted:
            # `work` may have raised it for another key.
            if not hasattr(attempt, "outcome"):
                raise
        except Aborted as aborted:
            await asyncio.sleep(retries.pause_after(aborted))
            continue
        return attempt.outcome
