"""Reads each setting from its argument, or else from the variable that Rust programs read.

No error repeats a malformed value, which may be a secret in the wrong place.
"""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

from . import _wire
from ._errors import UsageError


@dataclass(frozen=True)
class Address:
    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> Self:
        try:
            url = urlsplit(f"//{text}")
            if url.netloc == text and url.hostname and url.port and url.username is None:
                return cls(url.hostname, url.port)
        except ValueError:
            pass
        raise UsageError("a coordinator's address is malformed: write host:port in UNANIMO_COORDINATORS")

    @property
    def is_loopback(self) -> bool:
        try:
            return ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def cluster(given: str | None) -> str:
    name = given or os.environ.get("UNANIMO_CLUSTER") or "dev"
    if not _wire.NAME.fullmatch(name):
        raise UsageError("the cluster's name is malformed: use letters, digits and ._- in UNANIMO_CLUSTER")
    return name


def coordinators(given: str | Sequence[str] | None) -> list[Address]:
    listed = given or os.environ.get("UNANIMO_COORDINATORS") or "127.0.0.1:7101"
    return [Address.parse(text.strip()) for text in (listed.split(",") if isinstance(listed, str) else listed)]


def certificates(given: str | os.PathLike[str] | None) -> Path | None:
    folder = given or os.environ.get("UNANIMO_CERTIFICATES")
    if folder and not os.path.isdir(folder):
        raise UsageError("UNANIMO_CERTIFICATES does not name a folder: make one with `unanimo cert client`")
    return Path(folder) if folder else None


def allow_plain_text(given: bool | None) -> bool:
    if given is not None:
        return given
    text = os.environ.get("UNANIMO_ALLOW_PLAIN_TEXT") or "false"
    if text not in ("true", "false"):
        raise UsageError("UNANIMO_ALLOW_PLAIN_TEXT is malformed: write true or false")
    return text == "true"
