"""The test service of docs/reference/conformance.md. Its argument is the stack."""

import os
import sys

lazy import uvicorn
lazy import waitress

import unanimo
from routes import Routes
from runtimes import Asyncio, Threads
lazy import frameworks
lazy from stores.django import Django
lazy from stores.psycopg import AsyncPsycopg, Psycopg
lazy from stores.pymysql import PyMySQL
lazy from stores.sqlalchemy import AsyncSQLAlchemy, SQLAlchemy

port = int(os.environ["CONFORM_PORT"])
database = os.environ["CONFORM_DATABASE"], os.environ["CONFORM_PARTICIPANT"]


def serve_wsgi(app: unanimo.WSGIMiddleware) -> None:
    waitress.serve(app, host="127.0.0.1", port=port, threads=32)


def serve_asgi(routes: Routes) -> None:
    uvicorn.run(frameworks.fastapi(routes), host="127.0.0.1", port=port, log_level="warning")


match sys.argv[1:]:
    case ["psycopg"]:
        serve_wsgi(frameworks.flask(Routes(Psycopg(*database), Threads())))
    case ["pymysql"]:
        serve_wsgi(frameworks.flask(Routes(PyMySQL(*database), Threads())))
    case ["django"]:
        serve_wsgi(frameworks.django(Routes(Django(*database), Threads())))
    case ["sqlalchemy"]:
        serve_asgi(Routes(SQLAlchemy(*database), Threads()))
    case ["psycopg-async"]:
        serve_asgi(Routes(AsyncPsycopg(*database), Asyncio()))
    case ["sqlalchemy-async"]:
        serve_asgi(Routes(AsyncSQLAlchemy(*database), Asyncio()))
    case _:
        sys.exit("usage: serve psycopg|psycopg-async|pymysql|sqlalchemy|sqlalchemy-async|django")
