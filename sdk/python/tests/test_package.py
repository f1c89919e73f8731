"""Settings, imports and the guide."""

import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import unanimo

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
