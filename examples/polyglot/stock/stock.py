"""The service `stock`. It takes the goods, and has `shipping` plan the parcel within the same transaction."""

import os

import httpx
import psycopg
import unanimo
import uvicorn
from fastapi import FastAPI
from psycopg_pool import ConnectionPool

app = FastAPI()
app.add_middleware(unanimo.Middleware)
pool: ConnectionPool[psycopg.Connection] = ConnectionPool(
    os.environ["DATABASE"], kwargs={"autocommit": True}, open=True
)
http = unanimo.wrap(httpx.Client(trust_env=False))


@app.post("/take/{order}")
def take(order: int) -> None:
    with pool.connection() as connection, unanimo.psycopg(connection, "stock"):
        if order % 10 == 0:
            unanimo.refuse("sold out")
        connection.execute("insert into stock values (%s)", [order])
    # The reply is not checked, because a failed call aborts the transaction in any case.
    http.post(f"{os.environ['SHIPPING']}/{order}")


uvicorn.run(app, host="127.0.0.1", port=int(os.environ["PORT"]), log_level="warning")
