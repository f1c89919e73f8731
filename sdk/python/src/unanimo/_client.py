"""Requests to a cluster: after 503, 429 or no answer, the unchanged request goes to the next node."""

import asyncio
import atexit
import json
import os
import random
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from functools import cache
from http import HTTPStatus
from http.client import HTTPException
from typing import Self
from uuid import UUID

from . import _settings
from ._errors import Rejected, Unknown, UsageError
from ._json import dumps
from ._node import Node, tls_context
from ._outcome import Answer

type Key = str | int | UUID

_IDENTITY = "unanimo-cluster-identity"
_MAX_TIMEOUT = 600
# How long the first node may be silent before the next one is asked. It doubles, for transactions that are just slow.
_FIRST_WAIT = 3.0
_REPEAT = (
    HTTPStatus.TOO_MANY_REQUESTS,
    HTTPStatus.BAD_GATEWAY,
    HTTPStatus.SERVICE_UNAVAILABLE,
    HTTPStatus.GATEWAY_TIMEOUT,
)


class Client:
    """A cluster's address and a pool of connections, which threads and tasks may share.

    A missing argument is read from its variable, such as `UNANIMO_CLUSTER`. Functions that get no client use one that
    has only those.
    """

    def __init__(
        self,
        *,
        cluster: str | None = None,
        coordinators: str | Sequence[str] | None = None,
        certificates: str | os.PathLike[str] | None = None,
        allow_plain_text: bool | None = None,
    ) -> None:
        addresses = _settings.coordinators(coordinators)
        folder = _settings.certificates(certificates)
        remote = [address for address in addresses if not address.is_loopback]
        if folder:
            tls_context(folder)
        elif not _settings.allow_plain_text(allow_plain_text) and remote:
            raise UsageError(
                f"{remote[0]} would be reached in plain text: "
                "set UNANIMO_CERTIFICATES to a client's certificate, or UNANIMO_ALLOW_PLAIN_TEXT to true"
            )
        self._nodes = [Node(address, _settings.cluster(cluster), folder) for address in addresses]
        self._preferred = 0
        self._identity: str | None = None

    def close(self) -> None:
        for node in self._nodes:
            node.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def request(
        self,
        path: str,
        body: Mapping[str, object] | None,
        *,
        timeout: float,
        key: str | None = None,
        transaction: str | None = None,
    ) -> Answer:
        """Returns the answer of status 200 for a path below /v1/transactions, or raises `Rejected` or `Unknown`."""
        content = None if body is None else dumps(body).encode()
        headers = {"content-type": "application/json"} if content else {}
        if key and content:
            headers["idempotency-key"] = '"' + key.replace("\\", "\\\\").replace('"', '\\"') + '"'
        deadline, wait, pauses = time.monotonic() + timeout, _FIRST_WAIT, backoff()
        in_doubt = False
        untrusted: set[int] = set()
        reason, detail = "NO_ANSWER", "the time is up"
        index = self._preferred
        while (left := deadline - time.monotonic()) > 0:
            node, pause = self._nodes[index], next(pauses)
            try:
                connection = node.connection(min(left, wait))
                in_doubt, was_in_doubt = True, in_doubt
                pinned = {_IDENTITY: self._identity} if self._identity else {}
                response, text = node.exchange(connection, f"/v1/transactions{path}", headers | pinned, content)
            except ssl.SSLCertVerificationError as error:
                untrusted.add(index)
                reason, detail = "UNTRUSTED", f"{node.address}: {error}; check UNANIMO_CLUSTER and UNANIMO_CERTIFICATES"
                if len(untrusted) == len(self._nodes) and not in_doubt:
                    raise Rejected(reason, detail) from error
            except (OSError, HTTPException) as error:
                wait *= 2 if isinstance(error, TimeoutError) else 1
                reason, detail = "NO_ANSWER", f"{node.address}: {error!r}"
            else:
                answer = _object(text)
                if response.status == HTTPStatus.OK and "outcome" in answer:
                    self._preferred = index
                    self._identity = self._identity or response.getheader(_IDENTITY)
                    unapplied = response.getheader("unanimo-unapplied", "").replace(",", " ").split()
                    return answer | {"unapplied": tuple(unapplied)}
                in_doubt = was_in_doubt or answer.get("effect") != "none"
                reason = answer.get("reason", "NOT_A_NODE")
                detail = answer.get("detail", f"{node.address} has answered with status {response.status}")
                if response.status not in _REPEAT:
                    if not in_doubt:
                        raise Rejected(reason, detail)
                    break
                pause = answer.get("retry_after_ms", pause * 1000) / 1000
            index = (index + 1) % len(self._nodes)
            time.sleep(max(0, min(pause, deadline - time.monotonic())))
        raise Unknown(reason, detail, key=key, transaction=transaction)


def _object(text: bytes) -> Answer:
    """A proxy's reply may be anything."""
    try:
        value = json.loads(text, parse_float=_fraction)
    except ValueError, ArithmeticError:
        return {}
    return value if isinstance(value, dict) else {}


def _fraction(text: str) -> float | Decimal:
    """A `Decimal` where a `float` would lose digits."""
    exact, rounded = Decimal(text), float(text)
    return rounded if Decimal(repr(rounded)) == exact else exact


@cache
def default_client() -> Client:
    client = Client()
    atexit.register(client.close)
    return client


def backoff() -> Iterator[float]:
    limit = 0.01
    while True:
        yield random.uniform(limit / 2, limit)
        limit = min(2 * limit, 0.5)


def parse_key(key: Key) -> str:
    # The text of another value, such as a function that was not called, could be one key for all callers.
    if isinstance(key, bool) or not isinstance(key, str | int | UUID):
        raise UsageError(f"the key is of type {type(key).__name__}: use a str, an int or a UUID")
    text = str(key)
    if not (1 <= len(text) <= 128 and text.isascii() and text.isprintable()):
        raise UsageError("the key is malformed: use 1 to 128 printable ASCII characters")
    return text


def milliseconds(timeout: float) -> int:
    if not 0 < timeout <= _MAX_TIMEOUT:
        raise UsageError(f"the timeout is {timeout}: give it in seconds, above 0 and up to {_MAX_TIMEOUT}")
    return max(1, int(timeout * 1000))


def answer_within(timeout: float) -> int:
    """The `timeout_ms` for a node, which leaves its answer time to arrive."""
    return max(1, milliseconds(timeout) * 9 // 10)


@cache
def _threads(_process: int) -> ThreadPoolExecutor:
    # asyncio's own pool has a few threads only, and each request holds one until its transaction is decided.
    return ThreadPoolExecutor(256, "unanimo")


async def in_thread[T](request: Callable[[], T]) -> T:
    """Runs a request to its end, even if the task is cancelled: an abort that is not sent leaves locks behind."""
    return await asyncio.shield(asyncio.wrap_future(_threads(os.getpid()).submit(request)))
