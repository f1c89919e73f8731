"""Finds SQL that could write after it has left a read-only or a joined SQL transaction of PostgreSQL.

The server has no way to refuse a `ROLLBACK`, but only a statement of the client can be one. This is no SQL parser.
"""

import re

# Comments, and the quoted texts in which a semicolon or the start of a comment means nothing.
_OPAQUE = re.compile(
    rb"""--[^\r\n]*|/\*.*?\*/|\be'(?:[^'\\]|\\.|'')*+'|'[^']*'|"[^"]*"|(?<![\w$])(\$(?:[a-z_]\w*)?\$).*?\1""", re.DOTALL
)
_CONTROL = re.compile(
    rb"(begin|start\s+transaction|commit|end|abort|prepare\s+transaction)\b"
    rb"|rollback\b(?!(\s+work|\s+transaction)?\s+to\b)"
)
_WRITABLE = re.compile(
    rb"(begin|start|set)\b[^;]*\bread\s+write\b|(re)?set\s+((session|local)\s+)?transaction_read_only\b"
    rb"|(commit|end|rollback|abort)\b[^;]*\band\s+chain\b"
)
_BEGIN = re.compile(rb"(begin|start\s+transaction)\b")
_PROCEDURE = re.compile(rb"(call|do)\b")


def escapes(text: bytes, *, in_autocommit: bool) -> bool:
    """In autocommit a procedure can commit, and make its next SQL transaction writable."""
    statements = _split(text)
    return any(
        _WRITABLE.match(statement)
        or (len(statements) > 1 and _CONTROL.match(statement))
        or (in_autocommit and _PROCEDURE.match(statement))
        for statement in statements
    )


def begins(text: bytes) -> bool:
    return any(_BEGIN.match(statement) for statement in _split(text))


def _split(text: bytes) -> list[bytes]:
    # Comments nest, so the end of an outer one may be left.
    parts = (part.rpartition(b"*/")[2].strip() for part in _OPAQUE.sub(b" ", text.lower()).split(b";"))
    return [part for part in parts if part]
