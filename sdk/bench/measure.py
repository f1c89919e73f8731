"""Starts a cluster, and for each SDK two agents, two services and an initiator. Times them, and audits the rows.

Each language has one program with two roles. `serve NAME DATABASE CENTS` prints its port, and answers /pay/N with the
SDK, and /prepare/N and /commit/N without it. `initiate SERVICE SERVICE DATABASE DATABASE` reads lines
`MODE FIRST END WIDTH`, makes the payments from FIRST to before END with WIDTH in flight, and prints `done`. In a mode
that stops halfway it prints `held` once both databases have prepared, and goes on at the next line. Any error ends it.
"""

import argparse
import os
import signal
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg

HERE = Path(__file__).resolve().parent
CLASSPATH = f"{HERE}/build/classes:{HERE}/build/lib/*:{HERE}/build/narayana/*"
JVM = ["-XX:+UseSerialGC", "-Dsun.net.httpserver.nodelay=true", "-Dslf4j.internal.verbosity=ERROR"]
COMMANDS = {
    "go": [f"{HERE}/build/payments"],
    "java": ["java", *JVM, "-cp", CLASSPATH, "Payments"],
    "python": [f"{HERE.parent}/python/.venv/bin/python", f"{HERE}/python/payments.py"],
    "typescript": ["node", f"{HERE}/typescript/payments.ts"],
}
CENTS = {"payer": -1, "payee": 1}
TABLES = """
    drop table if exists bench_accounts, bench_payments;
    create table bench_accounts (id bigint primary key, cents bigint not null);
    insert into bench_accounts select generate_series(0, 999), 0;
    create table bench_payments (id bigint primary key);
"""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise SystemExit(problem)


def wait(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        require(time.monotonic() < deadline, f"waited a minute for {what}")
        time.sleep(0.002)


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


def jdbc(url: str) -> str:
    parts = urlsplit(url)
    login = f"user={parts.username}&password={parts.password or ''}"
    return f"jdbc:postgresql://{parts.netloc.rpartition('@')[2]}{parts.path}?{login}&{parts.query}"


def summary(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f}-{max(values):.{digits}f})"


class Process:
    def __init__(self, stack: ExitStack, command: list[str], folder: Path, stderr: Any = None) -> None:
        pipe = subprocess.PIPE
        self._child = subprocess.Popen(command, cwd=folder, stdin=pipe, stdout=pipe, stderr=stderr, text=True)
        self._command = command
        stack.callback(self.kill)

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()

    def tell(self, line: str) -> None:
        print(line, file=self._child.stdin, flush=True)

    def expect(self, text: str = "") -> str:
        for line in self._child.stdout or ():
            if text in line:
                return line.strip()
        raise SystemExit(f"ended early: {self._command}")


class Bench:
    def __init__(self, stack: ExitStack, options: argparse.Namespace) -> None:
        self._options = options
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.data.resolve())))
        self._log = stack.enter_context((HERE / "build/programs.log").open("w"))
        self._urls = {"payer": options.payer, "payee": options.payee}
        self._databases = [stack.enter_context(psycopg.connect(url, autocommit=True)) for url in self._urls.values()]
        self._next = 0
        self._committed: list[int] = []
        require(self._prepared() == [0, 0], "a database has prepared transactions: use two new databases")

        *nodes, payer, payee = free_addresses(5)
        self._agents = {"payer": payer, "payee": payee}
        os.environ.update(UNANIMO_CLUSTER="bench", UNANIMO_COORDINATORS=",".join(nodes))
        peers = "".join(f'[[peers]]\nnode = {node}\naddress = "{address}"\n' for node, address in enumerate(nodes, 1))
        for node, address in enumerate(nodes, 1):
            config = self._folder / f"node{node}.toml"
            config.write_text(f'cluster = "bench"\nnode = {node}\nlisten = "{address}"\ndata = "node{node}"\n{peers}')
            self._program(stack, "unanimo", "serve", "--config", str(config))

    def _program(self, stack: ExitStack, name: str, *arguments: str) -> Process:
        return Process(stack, [str(self._options.programs.resolve() / name), *arguments], self._folder, self._log)

    def _ask(self, query: str, *values: object) -> list[Any]:
        return [database.execute(query, values).fetchall()[0][0] for database in self._databases]

    def _prepared(self) -> list[int]:
        return self._ask("select count(*) from pg_prepared_xacts where database = current_database()")

    @contextmanager
    def _system(self, language: str) -> Iterator[Callable[[], Process]]:
        """Runs agents and services on new tables, yields a function that starts an initiator, and audits."""
        for database in self._databases:
            database.execute(TABLES)
        self._committed.clear()
        command = COMMANDS[language]
        urls = {name: jdbc(url) if language == "java" else url for name, url in self._urls.items()}
        with ExitStack() as stack:
            for name, url in self._urls.items():
                arguments = ["--participant", name, "--database", url, "--listen", self._agents[name]]
                self._program(stack, "unanimo-agent", *arguments).expect("is ready")
            services = [Process(stack, [*command, "serve", n, urls[n], str(CENTS[n])], self._folder) for n in urls]
            addresses = [f"http://127.0.0.1:{service.expect()}" for service in services]
            yield lambda: Process(stack, [*command, "initiate", *addresses, *urls.values()], self._folder)
            self._audit()

    def _audit(self) -> None:
        require(self._prepared() == [0, 0], "audit: a transaction is left prepared")
        payments = self._ask("select array(select id from bench_payments order by id)")
        require(payments == [self._committed] * 2, "audit: the rows are not those of the committed payments")
        balances = self._ask("select sum(cents) from bench_accounts")
        require(balances == [cents * len(self._committed) for cents in CENTS.values()], "audit: a balance is wrong")
        print(f"  audited {len(self._committed)} payments")

    def _order(self, initiator: Process, mode: str, count: int = 1, width: int = 1) -> range:
        payments = range(self._next, self._next + count)
        self._next += count
        initiator.tell(f"{mode} {payments.start} {payments.stop} {width}")
        return payments

    def _pay(self, initiator: Process, mode: str, count: int, width: int) -> float:
        """Returns payments a second, up to the moment at which both databases have committed the last one."""
        start = time.monotonic()
        self._committed += self._order(initiator, mode, count, width)
        initiator.expect("done")
        wait(lambda: self._prepared() == [0, 0], "the last commits")
        return count / (time.monotonic() - start)

    def _hold(self, initiator: Process, mode: str) -> int:
        [payment] = self._order(initiator, mode)
        initiator.expect("held")
        require(self._prepared() == [1, 1], f"{mode}: the payment is not prepared at both databases")
        return payment

    def _lock(self, payment: int) -> None:
        self._ask("select id from bench_accounts where id = %s for update", payment % 1000)

    def _compare(self, initiator: Process, ours: str, theirs: str, warm_up: float) -> None:
        latest = {ours: 50.0, theirs: 50.0}

        def turn(mode: str) -> float:
            latest[mode] = self._pay(initiator, mode, max(16, round(latest[mode] * self._options.seconds)), 16)
            return latest[mode]

        warm = time.monotonic() + warm_up
        while time.monotonic() < warm:
            turn(ours)
            turn(theirs)
        rates: dict[str, list[float]] = {ours: [], theirs: []}
        for number in range(self._options.turns):
            for mode in (theirs, ours) if number % 2 else (ours, theirs):
                rates[mode].append(turn(mode))
        ratios = [a / b for a, b in zip(rates[ours], rates[theirs], strict=True)]
        for mode, values in rates.items():
            print(f"  {mode}: {summary(values, 0)} a second, in turns {[round(value) for value in values]}")
        print(f"  {ours} / {theirs}: {summary(ratios, 2)}")

    def rates(self, language: str) -> None:
        with self._system(language) as start_initiator:
            initiator = start_initiator()
            self._compare(
                initiator, "sdk", "hand", self._options.warm_up * {"java": 8, "typescript": 3}.get(language, 1)
            )
            times = []
            for _ in range(100):
                payment = self._hold(initiator, "abort")
                start = time.monotonic()
                initiator.tell("")
                self._lock(payment)
                times.append((time.monotonic() - start) * 1000)
                initiator.expect("done")
                wait(lambda: self._prepared() == [0, 0], "the rollbacks")
            print(f"  abort until both locks are free: {summary(times, 1)} ms")
            if language == "java":
                self._compare(initiator, "direct", "narayana", self._options.warm_up * 3)

    def _forced_writes(self) -> list[int]:
        # A session reports its counts with a delay, or when it ends.
        others = (
            "select count(*) from pg_stat_activity where backend_type = 'client backend' and pid != pg_backend_pid()"
        )
        wait(lambda: self._ask(others) == [0, 0], "other sessions to end: each database needs a server to itself")
        return self._ask("select wal_sync from pg_stat_wal")

    def writes(self, language: str) -> None:
        count = 500
        for mode in ("sdk", "hand"):
            before = self._forced_writes()
            with self._system(language) as start_initiator:
                initiator = start_initiator()
                for _ in range(count):
                    self._pay(initiator, mode, 1, 1)
            each = [(after - first) / count for first, after in zip(before, self._forced_writes(), strict=True)]
            print(f"  {mode}: forced writes for a payment, at each database: {each}")

    def kills(self, language: str) -> None:
        with self._system(language) as start_initiator:
            for mode in ("direct-undecided", "narayana-decided", "narayana-undecided"):
                initiator = start_initiator()
                # The first payment opens the connections, which would use up a part of the timeout.
                self._pay(initiator, mode.partition("-")[0], 1, 1)
                payment = self._hold(initiator, mode)
                start = time.monotonic()
                initiator.kill()
                if mode.startswith("narayana"):
                    initiator = start_initiator()
                    self._order(initiator, "narayana-recover")
                    initiator.expect("done")
                self._lock(payment)
                print(f"  {mode}: kill until both locks are free: {time.monotonic() - start:.1f} s")
                wait(lambda: self._prepared() == [0, 0], "the recovery")
                initiator.kill()
                if mode == "narayana-decided":
                    self._committed.append(payment)


def main() -> None:
    parts = {"rates": Bench.rates, "writes": Bench.writes, "kills": Bench.kills}
    parser = argparse.ArgumentParser(prog="run", description="Prints medians, with the least and the greatest value.")
    parser.add_argument("payer", help="postgres://USER@HOST:PORT/DATABASE, of a new database")
    parser.add_argument("payee", help="the same, on another server")
    parser.add_argument("programs", type=Path, help="the folder with unanimo and unanimo-agent")
    parser.add_argument("--data", type=Path, default=HERE / "build", help="a folder for the cluster and Narayana's log")
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--languages", nargs="+", choices=COMMANDS, default=list(COMMANDS))
    parser.add_argument("--turns", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=2, help="the length of a turn")
    parser.add_argument("--warm-up", type=float, default=5, help="seconds; languages with a JIT get a multiple")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        bench = Bench(stack, options)
        for part in options.parts:
            for language in options.languages:
                if part != "kills" or language == "java":
                    print(f"{part}, {language}", flush=True)
                    parts[part](bench, language)


if __name__ == "__main__":
    main()
