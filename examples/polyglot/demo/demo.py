"""Places orders, kills each process in turn, and audits the five databases."""

import argparse
import contextlib
import http.client
import itertools
import json
import shutil
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

from processes import PATIENCE, wait_until
from shop import Shop

CUSTOMERS = 4
ORDERS_BETWEEN_KILLS = 20


class Customers:
    """Each places one order after the other, and repeats it until it has a final answer."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.numbers = itertools.count(1)
        self.is_committed: dict[int, bool | None] = {}
        self.last_failure = ""
        self.closing = threading.Event()
        self.threads = [threading.Thread(target=self.shop, daemon=True) for _ in range(CUSTOMERS)]
        for thread in self.threads:
            thread.start()

    def shop(self) -> None:
        while not self.closing.is_set():
            order = next(self.numbers)
            self.is_committed[order] = None
            while (status := self.place(order)) not in (200, 409):
                time.sleep(0.1)
            self.is_committed[order] = status == 200

    def place(self, order: int) -> int | None:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("POST", f"/orders/{order}")
            reply = connection.getresponse()
            if reply.status == 503:
                self.last_failure = reply.read().decode()
            return reply.status
        return None

    def await_progress(self, shop: Shop) -> None:
        target = len(self.is_committed) + ORDERS_BETWEEN_KILLS

        def has_progressed() -> bool:
            for process in shop.processes:
                process.restart_if_ended()
            return len(self.is_committed) >= target

        try:
            wait_until("further orders", has_progressed)
        except TimeoutError as error:
            raise TimeoutError(f"{error}; the last failure: {self.last_failure}") from None

    def finish(self) -> None:
        self.closing.set()
        deadline = time.monotonic() + PATIENCE
        for thread in self.threads:
            thread.join(max(0, deadline - time.monotonic()))


def kill_in_turn(shop: Shop, customers: Customers, seconds: float) -> Counter[str]:
    """Kills every process once, with a leader for each node, and repeats that until the time is up."""
    kills: Counter[str] = Counter()
    end = time.monotonic() + seconds
    groups = {
        "service": shop.services,
        "agent": shop.agents,
        "database": [shop.postgres, shop.mysql],
        "leader": shop.nodes,
    }
    while not kills or time.monotonic() < end:
        for kind, processes in groups.items():
            for process in processes:
                customers.await_progress(shop)
                victim = process
                if kind == "leader":
                    wait_until("a leader", lambda: shop.leader() is not None)
                    victim = shop.leader() or process
                print(f"after {len(customers.is_committed)} orders: kill -9 of {victim.name}", file=sys.stderr)
                victim.kill()
                victim.wait()
                kills[f"{kind}_kills"] += 1
    customers.await_progress(shop)
    return kills


def audit(shop: Shop, answers: dict[int, bool | None]) -> dict[str, int]:
    with contextlib.suppress(TimeoutError):
        wait_until("the end of all prepared transactions", lambda: shop.prepared() == 0)
    effects, violations = shop.effects(), 0
    for order in set(answers).union(*effects.values()):
        counts = {name: rows[order] for name, rows in effects.items()}
        answer = answers.get(order, False)
        # The services refuse the multiples of five, and no others.
        is_wrong_answer = order in answers and answer == (order % 5 == 0)
        if is_wrong_answer or set(counts.values()) not in ([{0}, {1}] if answer is None else [{int(answer)}]):
            print(f"order {order}: committed is {answer}, and the effects are {counts}", file=sys.stderr)
            violations += 1
    outcomes = Counter(answers.values())
    return {
        "orders": len(answers),
        "committed": outcomes[True],
        "refused": outcomes[False],
        "unknown": outcomes[None],
        "violations": violations,
        "left_prepared": shop.prepared(),
    }


def main() -> int:
    parser = argparse.ArgumentParser(prog="examples/polyglot/run", description=__doc__)
    parser.add_argument("--json", action="store_true", help="print the result as one line of JSON")
    parser.add_argument("--seconds", type=float, default=0, help="repeat the round of kills for at least this long")
    arguments = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="unanimo-polyglot-"))
    print(f"data and logs are in {folder}, which stays after a failure", file=sys.stderr)
    shop = Shop(folder)
    try:
        shop.start()
        customers = Customers(shop.services[0].port)
        kills = kill_in_turn(shop, customers, arguments.seconds)
        customers.finish()
        result = audit(shop, dict(customers.is_committed)) | kills
    finally:
        shop.stop()
    print(json.dumps(result) if arguments.json else "\n".join(f"{name:16}{count}" for name, count in result.items()))
    if result["violations"] or result["unknown"] or result["left_prepared"]:
        return 1
    shutil.rmtree(folder, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
