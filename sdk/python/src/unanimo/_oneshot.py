"""One-shot transactions, and lookups."""

from collections.abc import Mapping
from typing import Literal
from urllib.parse import quote
from uuid import uuid4

from ._client import Client, Key, answer_within, default_client, in_thread, parse_key
from ._errors import Aborted, UsageError
from ._outcome import Committed, committed, outcome
from ._scope import check_outside

type State = Committed | Aborted | Literal["undecided", "unused"]


def submit(
    branches: Mapping[str, object],
    *,
    key: Key | None = None,
    after: str | None = None,
    timeout: float = 15,
    client: Client | None = None,
) -> Committed:
    """Commits one operation at each participant, at most once for a key, or raises `Aborted` or `Unknown`.

    A branch is called `participant` or `participant/operation`. After an abort that is not final, `after` names the
    aborted transaction to start another attempt.
    """
    check_outside()
    body = {"branches": dict(branches), "timeout_ms": answer_within(timeout)} | ({"after": after} if after else {})
    name = parse_key(uuid4() if key is None else key)
    return committed((client or default_client()).request("", body, key=name, timeout=timeout))


async def asubmit(
    branches: Mapping[str, object],
    *,
    key: Key | None = None,
    after: str | None = None,
    timeout: float = 15,
    client: Client | None = None,
) -> Committed:
    """`submit` for asyncio. Cancelling it does not cancel the transaction."""
    check_outside()
    return await in_thread(lambda: submit(branches, key=key, after=after, timeout=timeout, client=client))


def lookup(
    *, key: Key | None = None, transaction: str | None = None, timeout: float = 15, client: Client | None = None
) -> State:
    """Returns the state of a transaction, or of a key's latest attempt. An abort is returned, not raised."""
    name = None if key is None else parse_key(key)
    if name and not transaction:
        path = f"?key={quote(name, safe='')}"
    elif transaction and not name:
        path = f"/{quote(transaction, safe='')}"
    else:
        raise UsageError("give lookup either a key or a transaction")
    answer = (client or default_client()).request(path, None, key=name, transaction=transaction, timeout=timeout)
    match answer["outcome"]:
        case "undecided":
            return "undecided"
        case "unused":
            return "unused"
        case _:
            return outcome(answer)


async def alookup(
    *, key: Key | None = None, transaction: str | None = None, timeout: float = 15, client: Client | None = None
) -> State:
    """`lookup` for asyncio."""
    return await in_thread(lambda: lookup(key=key, transaction=transaction, timeout=timeout, client=client))
