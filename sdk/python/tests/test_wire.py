"""The headers, against the examples of docs/reference/interactive.md."""

from urllib.parse import unquote

import pytest

from unanimo._wire import BRANCH, Context, Failure, is_call_number, tagged

ID = "019aa5e2-3c00-7000-8000-000000000007"
CONTEXT = f"1;shop;{ID};1763712005000;4870;3030720049b4b79f"


def test_a_context_is_read_and_written() -> None:
    assert Context.parse(CONTEXT) == Context("shop", ID, 1763712005000, 4870)
    assert str(Context.parse(CONTEXT)) == CONTEXT


def test_a_change_of_any_character_damages_a_context() -> None:
    for index, character in enumerate(CONTEXT):
        with pytest.raises(ValueError, match="damaged"):
            Context.parse(CONTEXT[:index] + ("2" if character == "1" else "1") + CONTEXT[index + 1 :])


def test_reports_have_the_documented_tags() -> None:
    assert tagged(BRANCH, 2, "shop", ID, "seats", 3, "joined", 3, 1).endswith(";44399f1df88389c6")
    report = Context.parse(CONTEXT).refused("3.1", Failure("refused", "no funds", "wallet", '"NoFunds"'))
    assert report == f"3;shop;{ID};wallet;refused;refused;3.1;no%20funds;%22NoFunds%22;b0ecc8f9f41c02b8"


def test_a_long_text_is_cut_between_characters_and_stays_in_its_field() -> None:
    report = Context.parse(CONTEXT).refused("1", Failure("failed", ";,\r\n%" + "é" * 500))
    assert unquote(report.split(";")[7], errors="strict") == ";,\r\n%" + "é" * 189
    assert not set(report) & set(", \r\n")


@pytest.mark.parametrize(
    ("text", "valid"),
    [
        ("3.1", True),
        ("4294967295", True),
        (".".join("1" * 16), True),
        (".".join("1" * 17), False),
        ("4294967296", False),
        ("", False),
        ("0", False),
        ("1.", False),
        ("1\n", False),
    ],
)
def test_call_numbers(text: str, valid: bool) -> None:
    assert is_call_number(text) == valid
