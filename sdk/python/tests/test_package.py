"""Settings, imports and the guide."""

import socket
import subprocess
import sys
import threading
import traceback
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

import unanimo
from unanimo import _serving

ROOT = Path(__file__).parent.parent


@pytest.mark.parametrize(
    ("settings", "remedy"),
    [
        ({"coordinators": "127.0.0.1:7101,192.0.2.1:7101"}, "UNANIMO_ALLOW_PLAIN_TEXT"),
        ({"coordinators": "127.0.0.1"}, "host:port"),
        ({"coordinators": "http://127.0.0.1:7101"}, "host:port"),
        ({"cluster": "a;b"}, "UNANIMO_CLUSTER"),
        ({"certificates": ROOT / "tests"}, "unanimo cert client"),
    ],
)
def test_a_bad_setting_names_its_remedy(settings: dict[str, Any], remedy: str) -> None:
    with pytest.raises(unanimo.UsageError, match=remedy):
        unanimo.Client(**settings)


@pytest.mark.parametrize("setting", ["cluster", "coordinators", "certificates", "allow_plain_text"])
@pytest.mark.parametrize("value", ["https://ann:hunter2@127.0.0.1:7101", "-----BEGIN PRIVATE KEY-----\nhunter2"])
def test_no_error_repeats_a_value_that_may_be_a_secret(
    monkeypatch: pytest.MonkeyPatch, setting: str, value: str
) -> None:
    monkeypatch.setenv(f"UNANIMO_{setting.upper()}", value)
    with pytest.raises(unanimo.UsageError) as error:
        unanimo.Client()
    assert "hunter2" not in "".join(traceback.format_exception(error.value))


@pytest.mark.parametrize("key", ["", "hunter2\n", True, 1.5, b"", [], {}, (None,), uuid4, object()])
def test_a_key_is_a_string_an_integer_or_a_uuid(key: Any) -> None:
    with pytest.raises(unanimo.UsageError) as error:
        unanimo.transaction(key=key)
    assert "hunter2" not in str(error.value)


def test_numbers_arrive_with_their_digits() -> None:
    numbers = "[9007199254740993, 0.12345678901234567890, 9007199254740993.0, 1e400, 1e-400, 0.1, 1.10]"

    class Node(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f'{{"outcome":"committed","transaction":"t","results":{{}},"result":{numbers}}}'.encode())

    with HTTPServer(("127.0.0.1", 0), Node) as node:
        threading.Thread(target=node.serve_forever, args=[0.01], daemon=True).start()
        client = unanimo.Client(coordinators=f"127.0.0.1:{node.server_port}")
        state = unanimo.lookup(key="a", timeout=120, client=client)
        node.shutdown()
    assert isinstance(state, unanimo.Committed)
    exact = map(Decimal, ["0.12345678901234567890", "9007199254740993.0", "1e400", "1e-400"])
    assert state.result == [9007199254740993, *exact, 0.1, 1.1]


def test_a_decimal_is_sent_with_its_digits() -> None:
    value = [Decimal("0.12345678901234567890"), {"a": Decimal("-1e400")}, "1.5"]
    bodies = []

    class Node(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'{"outcome":"committed","transaction":"t","results":{}}')

    with HTTPServer(("127.0.0.1", 0), Node) as node:
        threading.Thread(target=node.serve_forever, args=[0.01], daemon=True).start()
        client = unanimo.Client(coordinators=f"127.0.0.1:{node.server_port}")
        unanimo.submit({"wallet/debit": value}, key="a", timeout=120, client=client)
        node.shutdown()
    digits = '[0.12345678901234567890,{"a":-1E+400},"1.5"]'
    assert digits.encode() in bodies[0]
    refusal = unanimo.Refusal(value)
    assert str(refusal) == digits
    assert f'"refusal":{digits}'.encode() in _serving.failed(refusal).body


@pytest.mark.parametrize("number", [*map(Decimal, ["NaN", "sNaN", "Infinity", "-Infinity"]), float("nan")])
def test_a_number_that_json_lacks_is_refused(number: object) -> None:
    with pytest.raises(ValueError, match="JSON"):
        unanimo.Refusal([number])


def test_a_silent_node_leaves_the_outcome_unknown() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = unanimo.Client(coordinators=f"127.0.0.1:{silent.getsockname()[1]}")
        with pytest.raises(unanimo.Unknown, match=r"lookup\(key='rent-1'\)"):
            unanimo.submit({"wallet": {}}, key="rent-1", timeout=0.1, client=client)


def test_the_package_needs_no_other() -> None:
    only_unanimo = f"""
import sys
from importlib.util import module_from_spec, spec_from_file_location
spec = spec_from_file_location("unanimo", {unanimo.__file__!r})
unanimo = sys.modules["unanimo"] = module_from_spec(spec)
spec.loader.exec_module(unanimo)
unanimo.Middleware(None), unanimo.transaction()
"""
    subprocess.run([sys.executable, "-S", "-c", only_unanimo], check=True)


def test_the_guide_shows_the_example() -> None:
    example = (ROOT / "examples/first.py").read_text()
    assert example in (ROOT / "../../docs/guides/python.md").read_text()
