"""The shop: two database servers, three coordinators, two agents for each database, and five services."""

import itertools
import json
import os
import random
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import psycopg
import pymysql
from processes import Process, is_listening

EXAMPLE = Path(__file__).resolve().parents[1]
ROOT = EXAMPLE.parents[1]
PROGRAMS = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug").resolve()
ON_POSTGRES = ("orders", "stock", "shipping")
ON_MYSQL = ("billing", "points")


class Shop:
    """Each service has a database and a table of its own name, with a row for each effect of an order."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        # Below the ports that the kernel hands out, so that no connection takes that of a killed process.
        self.ports = (port for port in itertools.count(random.randrange(20000, 31000)) if not is_listening(port))
        self.postgres, self.mysql = self.new_postgres(), self.new_mysql()
        self.nodes = self.new_nodes()
        coordinators = ",".join(f"127.0.0.1:{node.port}" for node in self.nodes)
        self.cluster = {"UNANIMO_CLUSTER": "shop", "UNANIMO_COORDINATORS": coordinators}
        self.agents = [self.new_agent(name, copy) for name in ON_POSTGRES[1:] + ON_MYSQL for copy in (1, 2)]
        self.services = self.new_services()
        self.processes = [self.postgres, self.mysql, *self.nodes, *self.agents, *self.services]

    def start(self) -> None:
        for server in (self.postgres, self.mysql):
            server.start()
        for server, names in ((self.postgres, ON_POSTGRES), (self.mysql, ON_MYSQL)):
            server.wait()
            for name in names:
                self.query("postgres" if name in ON_POSTGRES else "mysql", f"create database {name}")
                self.query(name, f"create table {name} (number bigint not null)")
        for process in self.processes:
            process.restart_if_ended()
        for process in self.processes:
            process.wait()

    def stop(self) -> None:
        for process in reversed(self.processes):
            process.kill()

    def url(self, database: str) -> str:
        if database in (*ON_POSTGRES, "postgres"):
            return f"postgres://postgres@127.0.0.1:{self.postgres.port}/{database}"
        return f"mysql://root@127.0.0.1:{self.mysql.port}/{database}"

    def query(self, database: str, sql: str) -> list[tuple[Any, ...]]:
        if self.url(database).startswith("postgres"):
            with psycopg.connect(self.url(database), autocommit=True) as postgres:
                result = postgres.execute(sql.encode())
                return result.fetchall() if result.description else []
        with pymysql.connect(host="127.0.0.1", port=self.mysql.port, user="root", database=database) as mysql:
            cursor = mysql.cursor()
            cursor.execute(sql)
            return list(cursor.fetchall())

    def answers(self, database: str) -> bool:
        try:
            return bool(self.query(database, "select 1"))
        except psycopg.OperationalError, pymysql.OperationalError:
            return False

    def effects(self) -> dict[str, Counter[int]]:
        return {name: Counter(row[0] for row in self.query(name, f"table {name}")) for name in ON_POSTGRES + ON_MYSQL}

    def prepared(self) -> int:
        return len(self.query("postgres", "select gid from pg_prepared_xacts") + self.query("mysql", "xa recover"))

    def leader(self) -> Process | None:
        command = [str(PROGRAMS / "unanimo"), "status", "--json", *(f"127.0.0.1:{node.port}" for node in self.nodes)]
        status = subprocess.run(command, capture_output=True, check=False).stdout
        leader: int | None = json.loads(status or "{}").get("leader")
        return self.nodes[leader - 1] if leader else None

    def new_postgres(self) -> Process:
        # Debian keeps the server's programs out of PATH.
        initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
        if initdb is None:
            raise SystemExit("PostgreSQL's initdb is not in PATH: run .ci/packages")
        programs, data, port = Path(initdb).resolve().parent, self.folder / "postgres", next(self.ports)
        user = "nobody" if os.geteuid() == 0 else None
        data.mkdir()
        if user:
            self.folder.chmod(0o755)
            shutil.chown(data, user)
        initialize = [f"{programs}/initdb", "--username=postgres", "--auth=trust", "--no-sync", str(data)]
        subprocess.run(initialize, user=user, cwd="/", check=True, stdout=subprocess.DEVNULL)
        command = [f"{programs}/postgres", "-D", str(data), "-h", "127.0.0.1", "-p", str(port), "-k", ""]
        command += ["-c", "max_prepared_transactions=200", "-c", "max_connections=400"]
        return Process("postgres", port, command, self.folder, user=user, is_ready=lambda: self.answers("postgres"))

    def new_mysql(self) -> Process:
        port = next(self.ports)
        command = ["mysqld", "--no-defaults", f"--datadir={self.folder}/mysql", "--mysqlx=off"]
        command += ["--user=root"] if os.geteuid() == 0 else []
        subprocess.run([*command, "--initialize-insecure"], check=True, stderr=subprocess.DEVNULL)
        command += ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={self.folder}/mysql.sock"]
        command += ["--max-connections=400"]
        return Process("mysql", port, command, self.folder, is_ready=lambda: self.answers("mysql"))

    def new_nodes(self) -> list[Process]:
        ports = {node: next(self.ports) for node in (1, 2, 3)}
        peers = ", ".join(f'{{ node = {node}, address = "127.0.0.1:{port}" }}' for node, port in ports.items())
        (self.folder / "node.toml").write_text(f'cluster = "shop"\npeers = [{peers}]\n')
        command = [str(PROGRAMS / "unanimo"), "serve", "--config", "node.toml"]
        return [
            Process(
                f"node-{node}",
                port,
                command,
                self.folder,
                {"UNANIMO_NODE": str(node), "UNANIMO_LISTEN": f"127.0.0.1:{port}", "UNANIMO_DATA": f"node-{node}"},
            )
            for node, port in ports.items()
        ]

    def new_agent(self, name: str, copy: int) -> Process:
        port = next(self.ports)
        command = [str(PROGRAMS / "unanimo"), "agent", "--participant", name, "--database", self.url(name)]
        return Process(
            f"agent-{name}-{copy}", port, [*command, f"--listen=127.0.0.1:{port}"], self.folder, self.cluster
        )

    def new_services(self) -> list[Process]:
        ports = {name: next(self.ports) for name in ON_POSTGRES + ON_MYSQL}

        def service(name: str, command: list[Path | str], **variables: str) -> Process:
            environment = self.cluster | {"PORT": str(ports[name]), "DATABASE": self.url(name)} | variables
            return Process(name, ports[name], [str(part) for part in command], self.folder, environment)

        def route(name: str, path: str) -> str:
            return f"http://127.0.0.1:{ports[name]}/{path}"

        steps = [("orders", "records"), ("stock", "take"), ("billing", "invoices"), ("points", "points")]
        build, mysql = EXAMPLE / "build", f"127.0.0.1:{self.mysql.port}"
        return [
            service(
                "orders",
                [PROGRAMS / "polyglot"],
                PARTICIPANT_ADDRESS=f"127.0.0.1:{next(self.ports)}",
                STEPS=",".join(route(*step) for step in steps),
            ),
            service("stock", [sys.executable, EXAMPLE / "stock/stock.py"], SHIPPING=route("shipping", "parcels")),
            service("shipping", ["node", EXAMPLE / "shipping/shipping.ts"]),
            service(
                "billing",
                ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{build}/java:{build}/java/*", "Billing"],
                DATABASE=f"jdbc:mysql://{mysql}/billing?user=root&sslMode=DISABLED",
            ),
            service("points", [build / "points"], DATABASE=f"root@tcp({mysql})/points"),
        ]
