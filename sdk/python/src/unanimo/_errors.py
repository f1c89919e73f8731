"""The exceptions. The class says what may be concluded, and the text names the remedy."""

from typing import TYPE_CHECKING, Any

from ._json import dumps

if TYPE_CHECKING:
    from ._outcome import Committed


class Error(Exception):
    """The base of this package's exceptions."""


class UsageError(Error):
    """A setting, an argument or the order of calls is wrong."""


class JoinError(Error):
    """Work could not become part of the transaction, which can only abort."""


class Refusal(Error):
    """A service or an initiator says No, with a JSON value. `unanimo.refuse` raises it."""

    def __init__(self, value: object) -> None:
        super().__init__(dumps(value, ensure_ascii=False))
        self.value = value


class Aborted(Error):
    """The transaction has aborted everywhere. Unless that is `final`, another attempt may follow under its key."""

    def __init__(
        self,
        transaction: str,
        cause: str,
        message: str,
        *,
        may_pass: bool,
        final: bool,
        participant: str | None,
        refusal: Any,
    ) -> None:
        where = f" participant={participant}" if participant else ""
        super().__init__(f"transaction={transaction} cause={cause}{where}: {message}")
        self.transaction = transaction
        self.cause = cause
        self.message = message
        self.may_pass = may_pass
        self.final = final
        self.participant = participant
        self.refusal = refusal


class AlreadyCommitted(Error):
    """Another attempt has committed under the key. A `with` statement can only skip its body by raising."""

    def __init__(self, outcome: Committed) -> None:
        super().__init__(
            f"the key has committed as transaction {outcome.transaction}: "
            "catch AlreadyCommitted, or use unanimo.interact, which returns that outcome"
        )
        self.outcome = outcome


class Rejected(Error):
    """The cluster has not accepted the request, which has committed nothing."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason


class Unknown(Error):
    """The transaction may have committed, or may still commit. Look it up, or repeat it under its key."""

    def __init__(self, reason: str, detail: str, *, key: str | None, transaction: str | None) -> None:
        subject = f"key={key!r}" if key else f"transaction={transaction!r}" if transaction else None
        remedy = f"ask later with unanimo.lookup({subject})" if subject else "check UNANIMO_COORDINATORS"
        super().__init__(f"{reason}: {detail}; {remedy}")
        self.reason = reason
        self.key = key
        self.transaction = transaction
