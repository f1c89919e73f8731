"""The connections to one coordinator."""

import os
import socket
import ssl
import time
from collections import deque
from contextlib import suppress
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path

from ._errors import UsageError
from ._settings import Address

_CONNECT_TIMEOUT = 2.0
# A node closes a connection that has been idle for 30 seconds.
_IDLE_TIMEOUT = 20.0
_MAX_IDLE = 64


def tls_context(folder: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # A node is known by the role in its certificate, whatever address it has.
    context.check_hostname = False
    try:
        context.load_verify_locations(folder / "ca.crt")
        context.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    except OSError as error:
        raise UsageError(
            f"cannot read ca.crt, tls.crt and tls.key in {folder}: {error}; make them with `unanimo cert client`"
        ) from error
    return context


class Node:
    def __init__(self, address: Address, cluster: str, certificates: Path | None) -> None:
        self.address = address
        self._cluster = cluster
        self._certificates = certificates
        self._idle: deque[tuple[HTTPConnection, float, int]] = deque()

    def connection(self, timeout: float) -> HTTPConnection:
        """Returns a connection for one `exchange`. If this fails, the node has received nothing."""
        with suppress(IndexError):
            while True:
                connection, since, process = self._idle.pop()
                # After a fork the socket is still the parent's.
                if process == os.getpid() and time.monotonic() - since < _IDLE_TIMEOUT:
                    connection.sock.settimeout(timeout)
                    return connection
                connection.close()
        connection = HTTPConnection(self.address.host, self.address.port, timeout=min(timeout, _CONNECT_TIMEOUT))
        try:
            connection.connect()
            if self._certificates:
                connection.sock = self._secure(connection.sock, self._certificates)
            connection.sock.settimeout(timeout)
        except BaseException:
            connection.close()
            raise
        return connection

    def exchange(
        self, connection: HTTPConnection, path: str, headers: dict[str, str], body: bytes | None
    ) -> tuple[HTTPResponse, bytes]:
        try:
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            content = response.read()
        except BaseException:
            connection.close()
            # The idle connections have probably broken, too.
            self.close()
            raise
        if response.will_close or len(self._idle) >= _MAX_IDLE:
            connection.close()
        else:
            self._idle.append((connection, time.monotonic(), os.getpid()))
        return response, content

    def close(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop()[0].close()

    def _secure(self, plain: socket.socket, folder: Path) -> ssl.SSLSocket:
        # The files are read for each connection, so a renewed certificate needs no restart.
        secured = tls_context(folder).wrap_socket(plain, server_hostname=self.address.host)
        names = (secured.getpeercert() or {}).get("subjectAltName", ())
        if not any(name[0] == "URI" and str(name[1]).startswith(f"spiffe://{self._cluster}/node/") for name in names):
            secured.close()
            raise ssl.SSLCertVerificationError(1, f"the peer is not a node of cluster {self._cluster}")
        return secured
