"""Reads a node's answer about a decided transaction."""

from base64 import b64decode
from dataclasses import dataclass
from typing import Any

from ._errors import Aborted

type Answer = dict[str, Any]


@dataclass(frozen=True)
class Committed:
    """A commit, with the participants' `results` and the initiator's `result`. Values that are not JSON are bytes."""

    transaction: str
    results: dict[str, Any]
    result: Any
    #: The participants at which a read may still miss the commit.
    unapplied: tuple[str, ...]


def outcome(answer: Answer) -> Committed | Aborted:
    if answer["outcome"] == "committed":
        binary = {name: b64decode(value) for name, value in answer.get("results_base64", {}).items()}
        results = answer["results"] | binary
        return Committed(answer["transaction"], results, _value(answer, "result"), answer["unapplied"])
    return Aborted(
        answer["transaction"],
        answer["cause"],
        answer["message"],
        may_pass=answer["may_pass"],
        final=answer["final"],
        participant=answer.get("participant"),
        refusal=_value(answer, "refusal"),
    )


def committed(answer: Answer) -> Committed:
    """Returns a commit, and raises an abort."""
    decision = outcome(answer)
    if isinstance(decision, Aborted):
        raise decision
    return decision


def _value(answer: Answer, name: str) -> Any:
    binary = answer.get(f"{name}_base64")
    return answer.get(name) if binary is None else b64decode(binary)
