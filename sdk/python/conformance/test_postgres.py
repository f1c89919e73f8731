"""What the kit cannot see from outside: the state of a session, and the ways of psycopg to run a statement."""

import asyncio
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from psycopg.pq import TransactionStatus

import unanimo
from unanimo import _guards
from unanimo._scope import Scope, entered
from unanimo._wire import Context

type Connection = psycopg.Connection[Any]

WRITE = "insert into moves values (1) returning number"


@contextmanager
def within_transaction() -> Iterator[Scope]:
    _guards.install()
    scope = Scope(Context("shop", "019aa5e2-3c00-7000-8000-000000000007", 1763712005000, 600_000))
    with entered(scope):
        yield scope


@pytest.fixture(scope="module")
def database() -> Iterator[str]:
    name = f"python_{uuid4().hex}"
    server = f"host={os.environ['PGHOST']} port={os.environ['PGPORT']} user={os.environ['PGUSER']}"
    with psycopg.connect(server, dbname="postgres", autocommit=True) as administrator:
        administrator.execute(f"create database {name}")
        with psycopg.connect(server, dbname=name) as connection:
            connection.execute("create table moves (number int)")
        yield f"{server} dbname={name}"
        administrator.execute(f"drop database {name} (force)")


@pytest.fixture
def connection(database: str) -> Iterator[Connection]:
    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute("delete from moves")
        yield connection


@pytest.fixture
def pooler(database: str) -> Iterator[str]:
    """PgBouncer in transaction mode, whose clients all share one session."""
    program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
    assert program, "pgbouncer is not in PATH"
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.NamedTemporaryFile("w", suffix=".ini") as file:
        Path(file.name).chmod(0o644)
        file.write(
            f"[databases]\nshop = {database}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n"
            "unix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n"
            "log_connections = 0\nlog_disconnections = 0\n"
        )
        file.flush()
        user = "nobody" if os.geteuid() == 0 else None
        with subprocess.Popen([program, file.name], stderr=subprocess.PIPE, text=True, user=user) as process:
            try:
                assert any("process up" in line for line in process.stderr or ()), "pgbouncer does not start"
                yield f"host=127.0.0.1 port={port} user=shop dbname=shop"
            finally:
                process.kill()


def execute(connection: Connection, query: str) -> object:
    return connection.execute(query).fetchone()


def execute_many(connection: Connection, query: str) -> object:
    cursor = connection.cursor()
    cursor.executemany(query, [(), ()], returning=True)
    return cursor.fetchone()


def stream(connection: Connection, query: str) -> object:
    [row] = connection.cursor().stream(query)
    return row


def copy(connection: Connection, query: str) -> object:
    with connection.cursor().copy(f"copy ({query}) to stdout") as rows:
        rows.set_types(["int4"])
        [row] = rows.rows()
    return row


def pipeline(connection: Connection, query: str) -> object:
    with connection.pipeline() as queue:
        connection.execute("select 1")
        queue.sync()
        connection.execute("commit")
        return execute(connection, query)


def transaction(connection: Connection, query: str) -> object:
    with connection.transaction():
        return execute(connection, query)


def begin_as_text(connection: Connection, query: str) -> object:
    connection.execute("begin isolation level serializable")
    try:
        assert execute(connection, "show transaction_isolation") == ("serializable",)
        return execute(connection, query)
    finally:
        connection.execute("commit")


@pytest.mark.parametrize("run", [execute, execute_many, stream, copy, pipeline, transaction, begin_as_text])
def test_the_guard_ends_with_its_statement(connection: Connection, run: Callable[[Connection, str], object]) -> None:
    def assert_untouched() -> None:
        assert connection.info.transaction_status == TransactionStatus.IDLE
        assert connection.pgconn.exec_(b"select from pg_settings where source = 'session'").ntuples == 0

    with within_transaction() as scope:
        assert run(connection, "select 1") == (1,)
        assert_untouched()
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            run(connection, WRITE)
        assert_untouched()
    assert scope.close().failure
    assert execute(connection, "select count(*) from moves") == (0,)
    assert run(connection, WRITE) == (1,)


def test_the_guard_ends_with_an_abandoned_or_refused_statement(connection: Connection) -> None:
    with within_transaction():
        for _ in connection.cursor().stream("select generate_series(1, 100000)"):
            break
        assert connection.info.transaction_status == TransactionStatus.IDLE
        with pytest.raises(unanimo.JoinError):
            connection.execute("commit; select 1")
        assert connection.info.transaction_status == TransactionStatus.IDLE


def test_the_guard_ends_with_a_cancelled_statement(database: str) -> None:
    async def run() -> None:
        async with await psycopg.AsyncConnection.connect(database, autocommit=True) as connection:
            started = asyncio.Event()
            connection.add_notice_handler(lambda _: started.set())
            await connection.execute(
                "create function pg_temp.hang() returns void language plpgsql "
                "as $$ begin raise notice 'started'; perform pg_sleep(120); end $$"
            )
            with within_transaction():
                statement = asyncio.create_task(connection.execute("select pg_temp.hang()"))
            await started.wait()
            statement.cancel()
            with suppress(asyncio.CancelledError):
                await statement
            # psycopg closes the connection if the server is slow to cancel.
            assert connection.closed or connection.info.transaction_status == TransactionStatus.IDLE

    asyncio.run(run())


def test_a_setting_and_a_held_cursor_outlive_the_guard(connection: Connection) -> None:
    with within_transaction(), connection.cursor("rows", withhold=True) as cursor:
        connection.execute("set application_name = 'shop'")
        assert cursor.execute("select 1").fetchall() == [(1,)]
    assert execute(connection, "show application_name") == ("shop",)


def test_a_pipeline_can_write_outside_of_the_transaction(connection: Connection) -> None:
    with within_transaction(), connection.pipeline():
        connection.execute("select 1")
        with unanimo.outside():
            connection.execute(WRITE)
    assert execute(connection, "select count(*) from moves") == (1,)


@pytest.mark.parametrize("run", [execute, pipeline])
def test_a_procedure_cannot_leave_the_guard(connection: Connection, run: Callable[[Connection, str], object]) -> None:
    escape = "do $$ begin commit; set transaction read write; insert into moves values (1); end $$"
    with within_transaction() as scope, pytest.raises((psycopg.Error, unanimo.JoinError)):
        run(connection, escape)
    assert scope.close().failure
    assert execute(connection, "select count(*) from moves") == (0,)


def test_other_clients_of_a_pooler_can_write(pooler: str) -> None:
    with psycopg.connect(pooler, autocommit=True) as service, psycopg.connect(pooler, autocommit=True) as other:
        with within_transaction():
            service.execute("select 1")
        other.execute(WRITE)


def test_a_report_has_only_the_code_of_a_deferred_trigger(connection: Connection) -> None:
    connection.execute("""
        create function unanimo_join(text, text) returns text language plpgsql
            as $$ begin execute 'declare unanimo_guard cursor for select'; return 'ticket'; end $$;
        create function check_account() returns trigger language plpgsql as $$ begin raise 'ann@example.com'; end $$;
        create table orders ();
        create constraint trigger account after insert on orders initially deferred
            for each row execute function check_account()
    """)
    with within_transaction() as scope, pytest.raises(unanimo.JoinError), unanimo.psycopg(connection, "shop"):
        connection.execute("insert into orders default values")
    failure = scope.close().failure
    assert failure
    assert "P0001" in failure.text
    assert "ann@" not in failure.text


def test_a_message_keeps_a_text_as_its_payload_and_a_number_as_its_key(connection: Connection) -> None:
    connection.execute(
        "create table sent (key text, payload bytea); "
        "create function unanimo_send(text, text, text, bytea) returns void "
        "language sql as 'insert into sent values ($2, $4)'"
    )
    payload, uuid = r'{"path": "C:\\dir", "name": "é"}', uuid4()
    unanimo.send(connection, topic="orders", key=7, type="placed", payload=payload)
    unanimo.send(connection, topic="orders", key=uuid, type="placed", payload=payload)
    sent = connection.execute("select * from sent").fetchall()
    assert sent == [("7", payload.encode()), (str(uuid), payload.encode())]
