"""Django's ORM, with its pool on PostgreSQL, and persistent connections through PyMySQL otherwise."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, ClassVar, Self, override
from urllib.parse import unquote, urlsplit

import django
import pymysql
from django.conf import settings
from django.db import connection, models, transaction

import unanimo

from . import POOL_SIZE, Handle


def _configure(url: str) -> None:
    parts = urlsplit(url)
    database: dict[str, object] = {
        "HOST": parts.hostname,
        "PORT": parts.port,
        "USER": unquote(parts.username or ""),
        "PASSWORD": unquote(parts.password or ""),
        "NAME": parts.path[1:],
    }
    if parts.scheme == "mysql":
        pymysql.install_as_MySQLdb()
        database |= {"ENGINE": "django.db.backends.mysql", "CONN_MAX_AGE": None}
    else:
        database |= {"ENGINE": "django.db.backends.postgresql", "OPTIONS": {"pool": {"max_size": POOL_SIZE}}}
    settings.configure(DATABASES={"default": database}, ALLOWED_HOSTS=["127.0.0.1"])
    django.setup()


class Django(Handle):
    """Django finds the thread's connection by itself, so the store is its own handle."""

    def __init__(self, url: str, participant: str) -> None:
        _configure(url)

        class Row(models.Model):
            id = models.CharField(primary_key=True, max_length=64)
            n = models.IntegerField()
            objects: ClassVar[models.Manager[Any]] = models.Manager()

            class Meta:
                app_label = "conform"
                db_table = "conform_rows"

        self._rows = Row.objects
        self._participant = participant

    @asynccontextmanager
    async def borrow(self) -> AsyncIterator[Self]:
        try:
            yield self
        finally:
            # Django does this after a request, but not on an executor's thread.
            connection.close_if_unusable_or_obsolete()

    @override
    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        with unanimo.django(self._participant):
            yield

    @override
    @asynccontextmanager
    async def reading(self) -> AsyncIterator[None]:
        with transaction.atomic():
            yield

    @override
    async def execute(self, statement: str, *values: str) -> None:
        with connection.cursor() as cursor:
            cursor.execute(statement, values or None)

    @override
    async def read(self, row: str) -> int | None:
        found = self._rows.filter(id=row).first()
        return found.n if found else None

    @override
    async def insert(self, row: str) -> None:
        self._rows.create(id=row, n=1)

    @override
    async def add(self, row: str) -> None:
        found = self._rows.select_for_update().get(id=row)
        found.n += 1
        found.save()

    @override
    async def overwrite(self, row: str) -> None:
        self._rows.filter(id=row).update(n=2)

    @override
    async def commit(self) -> None:
        transaction.commit()

    @override
    async def rollback(self) -> None:
        transaction.rollback()

    @override
    async def send(self, **message: Any) -> None:
        unanimo.send(connection, **message)

    @override
    def on_commit(self, hook: Callable[[], None]) -> None:
        transaction.on_commit(hook)
