"""The service and the initiator with psycopg, uvicorn and HTTPX, on asyncio. ../measure.py describes the commands."""

import asyncio
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import httpx
import uvicorn
from psycopg import AsyncConnection
from psycopg_pool import AsyncConnectionPool

import unanimo


async def serve(name: str, url: str, cents: int) -> None:
    pool = AsyncConnectionPool(url, min_size=16, kwargs={"autocommit": True}, open=False)
    await pool.open(wait=True)

    async def write(connection: AsyncConnection, payment: int) -> None:
        await connection.execute("update bench_accounts set cents = cents + %s where id = %s", (cents, payment % 1000))
        await connection.execute("insert into bench_payments values (%s)", (payment,))

    async def handle(scope: Any, _receive: Any, send: Any) -> None:
        _, step, number = scope["path"].split("/")
        payment = int(number)
        async with pool.connection() as connection:
            if step == "pay":
                async with unanimo.psycopg(connection, name):
                    await write(connection, payment)
            elif step == "prepare":
                await connection.execute("begin")
                await write(connection, payment)
                await connection.execute(f"prepare transaction '{name}-{payment}'")
            else:
                await connection.execute(f"commit prepared '{name}-{payment}'")
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})

    joining = unanimo.Middleware(handle)

    async def route(scope: Any, receive: Any, send: Any) -> None:
        await (joining if scope["path"].startswith("/pay/") else handle)(scope, receive, send)

    listener = socket.create_server(("127.0.0.1", 0))
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    print(listener.getsockname()[1], flush=True)
    config = uvicorn.Config(route, lifespan="off", log_level="warning", timeout_keep_alive=600)
    await uvicorn.Server(config).serve([listener])


async def initiate(services: list[str]) -> None:
    # Each worker has its own client, because the pool of HTTPX scans all its connections for each request.
    options: dict[str, Any] = {"trust_env": False, "timeout": 30, "verify": httpx.create_ssl_context()}
    plain = [httpx.AsyncClient(**options) for _ in range(16)]
    wrapped = [unanimo.wrap(httpx.AsyncClient(**options)) for _ in range(16)]

    async def call(client: httpx.AsyncClient, step: str, payment: int) -> None:
        for service in services:
            (await client.post(f"{service}/{step}/{payment}")).raise_for_status()

    async def work(worker: int, mode: str, payments: Iterator[int]) -> None:
        for payment in payments:
            if mode == "hand":
                await call(plain[worker], "prepare", payment)
                await call(plain[worker], "commit", payment)
                continue
            with suppress(InterruptedError):
                async with unanimo.transaction():
                    await call(wrapped[worker], "pay", payment)
                    if mode == "abort":
                        print("held", flush=True)
                        sys.stdin.readline()
                        raise InterruptedError

    for line in sys.stdin:
        mode, first, end, width = line.split()
        payments = iter(range(int(first), int(end)))
        await asyncio.gather(*(work(worker, mode, payments) for worker in range(int(width))))
        print("done", flush=True)


if sys.argv[1] == "serve":
    asyncio.run(serve(sys.argv[2], sys.argv[3], int(sys.argv[4])))
else:
    asyncio.run(initiate(sys.argv[2:4]))
