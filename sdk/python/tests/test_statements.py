import pytest

from unanimo._statements import escapes


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (b"COMMIT; -- done", False),
        (b"savepoint a; delete from t; rollback to a", False),
        (rb"""select e'\'; commit', '; commit', "; end" """, False),
        (b"do $a$ begin perform $1; end $a$; select 1", False),
        (b"select '--'; ROLLBACK; delete from t", True),
        (rb"select '\'; commit", True),
        (b"/* a /* b */ c */ abort; select 1", True),
        (b"rollback and chain", True),
        (b"begin isolation level serializable read write", True),
        (b"set local transaction_read_only = off", True),
    ],
)
def test_escapes(text: bytes, expected: bool) -> None:
    assert escapes(text, in_autocommit=False) == expected


def test_a_procedure_escapes_from_autocommit() -> None:
    assert escapes(b"/* trace */ CALL p()", in_autocommit=True)
