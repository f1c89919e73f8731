"""The SDK's blocking and asynchronous functions behind one interface.

The routes are written once, as coroutines. With a blocking stack they never suspend, so `finish` runs them as plain
functions on the framework's thread, without an event loop.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

import httpx

import unanimo

type Job[T] = Coroutine[Any, Any, T]
type Work = Callable[[unanimo.Transaction], Job[object]]

_HTTP: dict[str, Any] = {"timeout": 30, "trust_env": False}


def finish[T](job: Job[T]) -> T:
    try:
        job.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a blocking stack has suspended")


class Threads:
    def __init__(self) -> None:
        self._plain = httpx.Client(**_HTTP)
        self._wrapped = unanimo.wrap(httpx.Client(**_HTTP))
        self._executor = unanimo.Executor()

    async def post(self, url: str, body: object, plain_headers: Mapping[str, str] | None) -> None:
        (self._wrapped if plain_headers is None else self._plain).post(url, json=body, headers=plain_headers)

    async def elsewhere(self, job: Job[None]) -> None:
        self._executor.submit(finish, job).result()

    async def interact(self, work: Work, **options: Any) -> unanimo.Committed:
        return unanimo.interact(lambda transaction: finish(work(transaction)), **options)

    async def submit(self, branches: Mapping[str, object], **options: Any) -> unanimo.Committed:
        return unanimo.submit(branches, **options)


class Asyncio:
    def __init__(self) -> None:
        self._plain = httpx.AsyncClient(**_HTTP)
        self._wrapped = unanimo.wrap(httpx.AsyncClient(**_HTTP))

    async def post(self, url: str, body: object, plain_headers: Mapping[str, str] | None) -> None:
        await (self._wrapped if plain_headers is None else self._plain).post(url, json=body, headers=plain_headers)

    async def elsewhere(self, job: Job[None]) -> None:
        await asyncio.create_task(job)

    async def interact(self, work: Work, **options: Any) -> unanimo.Committed:
        return await unanimo.ainteract(work, **options)

    async def submit(self, branches: Mapping[str, object], **options: Any) -> unanimo.Committed:
        return await unanimo.asubmit(branches, **options)
