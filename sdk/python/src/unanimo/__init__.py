"""Atomic commits across services and their databases.

A service joins its SQL transaction with `psycopg`, `pymysql`, `sqlalchemy` or `django`, behind `Middleware` or
`WSGIMiddleware`. An initiator opens a `transaction`, and calls the services with a client from `wrap`.

The adapters are imported at their first use, so only the libraries that a program uses have to be installed.
"""

from ._asgi import Middleware
from ._client import Client
from ._errors import Aborted, AlreadyCommitted, Error, JoinError, Refusal, Rejected, Unknown, UsageError
from ._http import wrap
from ._interactive import Transaction, ainteract, interact, transaction
from ._oneshot import alookup, asubmit, lookup, submit
from ._outbox import asend, send
from ._outcome import Committed
from ._scope import Executor, only_reads, outside, refuse
from ._wsgi import WSGIMiddleware
lazy from ._django import django
lazy from ._psycopg import psycopg
lazy from ._pymysql import pymysql
lazy from ._sqlalchemy import sqlalchemy

__all__ = [
    "Aborted",
    "AlreadyCommitted",
    "Client",
    "Committed",
    "Error",
    "Executor",
    "JoinError",
    "Middleware",
    "Refusal",
    "Rejected",
    "Transaction",
    "Unknown",
    "UsageError",
    "WSGIMiddleware",
    "ainteract",
    "alookup",
    "asend",
    "asubmit",
    "django",
    "interact",
    "lookup",
    "only_reads",
    "outside",
    "psycopg",
    "pymysql",
    "refuse",
    "send",
    "sqlalchemy",
    "submit",
    "transaction",
    "wrap",
]
