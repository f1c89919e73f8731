"""Writes the application's values as JSON."""

import json
import re
from decimal import Decimal
from uuid import uuid4


def dumps(value: object, *, ensure_ascii: bool = True) -> str:
    """Writes a `Decimal` as a number with all its digits. NaN and infinity are a `ValueError`."""
    # `json` has no hook that writes a number, so each becomes a string with a mark that no input can know.
    mark = ""

    def marked(number: object) -> str:
        nonlocal mark
        if not isinstance(number, Decimal):
            raise TypeError(f"Object of type {type(number).__name__} is not JSON serializable")
        if not number.is_finite():
            raise ValueError(f"JSON has no number {number}")
        mark = mark or uuid4().hex
        return mark + Decimal.__str__(number)

    text = json.dumps(value, separators=(",", ":"), ensure_ascii=ensure_ascii, allow_nan=False, default=marked)
    return re.sub(f'"{mark}([^"]+)"', r"\1", text) if mark else text
