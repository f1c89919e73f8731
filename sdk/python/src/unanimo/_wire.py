"""The headers between an initiator and its services, as docs/reference/interactive.md and tickets.md define them."""

import hashlib
import re
from dataclasses import dataclass
from typing import Literal, Self
from urllib.parse import quote

CONTEXT = "unanimo-context"
CALL = "unanimo-call"
PATH = "unanimo-path"
BRANCH = "unanimo-branch"
REQUEST_HEADERS = (CONTEXT, CALL, PATH)

MAX_DEPTH = 16
MAX_TEXT = 384
MAX_VALUE = 512
NAME = re.compile(r"[A-Za-z0-9._-]+")

_CONTEXT = re.compile(rf"1;({NAME.pattern});([0-9a-f-]{{36}});([0-9]{{1,20}});([0-9]{{1,14}});[0-9a-f]{{16}}")
_CALL = re.compile(rf"[1-9][0-9]{{0,9}}(\.[1-9][0-9]{{0,9}}){{0,{MAX_DEPTH - 1}}}")

#: The node takes an empty cause from the status of the reply.
type Cause = Literal["", "refused", "busy", "failed", "deadline"]


def tagged(header: str, *fields: object) -> str:
    body = ";".join(map(str, fields))
    return f"{body};{hashlib.sha256(f'{header}\n{body}'.encode()).hexdigest()[:16]}"


def is_call_number(text: str) -> bool:
    return bool(_CALL.fullmatch(text)) and all(int(part) < 2**32 for part in text.split("."))


@dataclass(frozen=True)
class Failure:
    """Why a transaction can only abort."""

    cause: Cause
    text: str
    participant: str = ""
    value: str = ""


@dataclass(frozen=True)
class Context:
    """The value of `unanimo-context`, which also makes the reports about its transaction."""

    cluster: str
    transaction: str
    deadline: int
    remaining_ms: int

    @classmethod
    def parse(cls, text: str) -> Self:
        fields = _CONTEXT.fullmatch(text)
        if not fields or tagged(CONTEXT, text.rpartition(";")[0]) != text:
            raise ValueError(f"the context is damaged: pass the header {CONTEXT} on unchanged")
        return cls(fields[1], fields[2], int(fields[3]), int(fields[4]))

    def __str__(self) -> str:
        return tagged(CONTEXT, 1, self.cluster, self.transaction, self.deadline, self.remaining_ms)

    def joined(self, call: str, participant: str, ticket: str) -> str:
        return self._report(4, participant, ticket, "joined", call)

    def replied(self, call: str, status: int) -> str:
        return self._report(5, "", status, "replied", call)

    def untouched(self, call: str) -> str:
        return self._report(3, "", "", "untouched", call, "", "")

    def refused(self, call: str, failure: Failure) -> str:
        text = quote(failure.text.encode(errors="replace")[:MAX_TEXT].decode(errors="ignore"), safe="")
        return self._report(3, failure.participant, failure.cause, "refused", call, text, quote(failure.value, safe=""))

    def _report(self, form: int, *fields: object) -> str:
        return tagged(BRANCH, form, self.cluster, self.transaction, *fields)
