"""What the routes do, for any framework and any store."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import unanimo
from runtimes import Asyncio, Job, Threads
from stores import Store

type Body = dict[str, Any]


class Thrown(Exception):
    """The exception that the kit has asked for."""


class Routes:
    def __init__(self, store: Store, runtime: Threads | Asyncio) -> None:
        self.blocking = isinstance(runtime, Threads)
        self._store = store
        self._runtime = runtime
        self._hooks: list[str] = []

    async def serve(self, path: str, headers: Mapping[str, str], body: Body) -> tuple[object, int]:
        match path.split("/", 1):
            case ["health"]:
                return {}, 200
            case ["hooks"]:
                return self._hooks, 200
            case ["rows", row]:
                return {"n": await self._read(row)}, 200
            case ["work"]:
                return {}, await self._work(body)
            case ["relay"]:
                return {}, await self._relay(headers, body)
            case ["initiate"]:
                work = partial(self._initiate, headers, body)
                return await _outcome(self._runtime.interact(work, **_options(body))), 200
            case ["submit"]:
                return await _outcome(self._runtime.submit(body["branches"], **_options(body))), 200
            case _:
                return {}, 404

    async def _work(self, work: Body) -> int:
        how, row = work["how"], work.get("id", "")
        match how:
            case "nothing":
                pass
            case "read":
                unanimo.only_reads()
                await self._read(row)
            case "add":
                async with self._store.borrow() as handle, handle.block():
                    await handle.add(row)
            case "commit" | "rollback":
                with suppress(Exception):
                    async with self._store.borrow() as handle, handle.block():
                        await handle.insert(row)
                        await _attempt(handle.commit() if how == "commit" else handle.rollback())
                        await _attempt(handle.insert(f"{row}-2"))
                        await _attempt(handle.commit())
            case _:
                await self._insert(how, row, work.get("sql", ""))
        return {"fail-after": 500, "redirect": 303}.get(how, 200)

    async def _insert(self, how: str, row: str, sql: str) -> None:
        async with self._store.borrow() as handle:
            if how == "sql-before":
                await handle.configure(sql)
            async with handle.block():
                await handle.insert(row)
                match how:
                    case "fail":
                        raise Thrown
                    case "refuse":
                        unanimo.refuse({"missing": 3})
                    case "swallow":
                        await _attempt(handle.execute("insert into conform_rows values (%s, 2)", row))
                    case "hook":
                        handle.on_commit(partial(self._hooks.append, row))
                    case "send":
                        await handle.send(topic="conform", key=row, type="made", payload=row.encode())
                    case "sql-inside":
                        await _attempt(handle.execute(sql))
                    case "outside":
                        with unanimo.outside():
                            await _attempt(handle.execute("insert into conform_rows values (%s, 1)", f"{row}-outside"))
                    case "insert" | "cache" | "fail-after" | "redirect":
                        pass
                    case "late" | "autocommit" | "executor" | "sql" | "sql-before" | "sql-reading":
                        pass
                    case _:
                        raise ValueError(f"unknown work: {how}")
            if how == "late":
                await _attempt(handle.overwrite(row))
        if how == "autocommit":
            await _attempt(self._insert_alone(f"{row}-2"))
        elif how == "executor":
            await self._runtime.elsewhere(_attempt(self._insert_alone(f"{row}-2")))
        elif how == "sql":
            await _attempt(self._execute_alone(sql))
        elif how == "sql-reading":
            async with self._store.borrow() as handle, handle.reading():
                await _attempt(handle.execute(sql))
                await handle.execute("select 1")

    async def _execute_alone(self, sql: str) -> None:
        async with self._store.borrow() as handle:
            await handle.execute(sql)
            await handle.commit()

    async def _insert_alone(self, row: str) -> None:
        async with self._store.borrow() as handle:
            await handle.insert(row)
            await handle.commit()

    async def _read(self, row: str) -> int | None:
        async with self._store.borrow() as handle:
            return await handle.read(row)

    async def _relay(self, headers: Mapping[str, str], body: Body) -> int:
        copied = {name: value for name, value in headers.items() if name.lower().startswith("unanimo-")}
        for call in body.get("calls") or []:
            await _attempt(self._runtime.post(call["url"], call["body"], copied if call.get("plain") else None))
        return await self._work(work) if (work := body.get("work")) else 200

    async def _initiate(self, headers: Mapping[str, str], body: Body, transaction: unanimo.Transaction) -> object:
        await self._relay(headers, body)
        for branch, operation in (body.get("branches") or {}).items():
            transaction.add(branch, operation)
        if body.get("refuse") is not None:
            unanimo.refuse(body["refuse"])
        if body.get("throw"):
            raise Thrown
        return body.get("result")


async def _attempt(job: Job[None]) -> None:
    with suppress(Exception):
        await job


def _options(body: Body) -> Body:
    return {"key": body.get("key")} | ({"timeout": body["timeout_ms"] / 1000} if body.get("timeout_ms") else {})


async def _outcome(transaction: Job[unanimo.Committed]) -> Body:
    try:
        return {"outcome": "committed", "result": (await transaction).result}
    except unanimo.Aborted as error:
        return {"outcome": "aborted", "cause": error.cause, "message": error.message, "refusal": error.refusal}
    except Thrown:
        return {"outcome": "aborted"}
    except unanimo.Unknown as error:
        return {"outcome": "unknown", "message": str(error)}
    except unanimo.Error as error:
        return {"outcome": "error", "message": str(error)}
