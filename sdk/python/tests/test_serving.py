"""The middleware and the wrapped client, in one process."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import repeat
from typing import Any
from wsgiref.types import StartResponse, WSGIEnvironment

import httpx
import httpx2
import pytest
from fastapi import Depends, FastAPI
from sqlalchemy.orm import Session

import unanimo
from unanimo._wire import Context

CONTEXT = Context("shop", "019aa5e2-3c00-7000-8000-000000000007", 1763712005000, 600_000)
HEADERS = {"unanimo-context": str(CONTEXT), "unanimo-call": "3", "unanimo-path": "seats"}

type Serve = Callable[..., httpx.Response]


def serve_wsgi(
    handler: Callable[[], object], headers: dict[str, str], status: int = 200, *, teardown: Callable[[], object] = int
) -> httpx.Response:
    def app(environ: WSGIEnvironment, start_response: StartResponse) -> Iterator[bytes]:
        assert "HTTP_UNANIMO_CONTEXT" not in environ
        handler()
        start_response(f"{status} Chosen", [("Unanimo-Branch", "copied")])
        yield b"{}"
        teardown()

    transport = httpx.WSGITransport(unanimo.WSGIMiddleware(app, cluster="shop"), raise_app_exceptions=False)
    return httpx.Client(transport=transport).post("http://127.0.0.1/", headers=headers)


def serve_asgi(
    handler: Callable[[], object],
    headers: dict[str, str],
    status: int = 200,
    *,
    layers: int = 1,
    teardown: Callable[[], object] = int,
) -> httpx.Response:
    app = FastAPI()
    for _ in range(layers):
        app.add_middleware(unanimo.Middleware, cluster="shop")

    def dependency() -> Iterator[None]:
        yield
        teardown()

    @app.post("/", status_code=status, dependencies=[Depends(dependency)])
    def route() -> None:
        handler()

    client = httpx.AsyncClient(transport=httpx.ASGITransport(app, raise_app_exceptions=False))
    return asyncio.run(client.post("http://127.0.0.1/", headers=headers))


@pytest.fixture(params=[serve_wsgi, serve_asgi, partial(serve_asgi, layers=2)])
def serve(request: pytest.FixtureRequest) -> Any:
    return request.param


def reports(response: httpx.Response) -> list[str]:
    """Each report's fields from the participant to the call."""
    return [";".join(report.split(";")[3:7]) for report in response.headers["unanimo-branch"].split(",")]


@pytest.mark.parametrize(
    ("handler", "status", "report"),
    [
        (unanimo.only_reads, 200, ";;untouched;3"),
        (lambda: None, 200, ";;refused;3"),
        (lambda: 1 / 0, 500, ";;refused;3"),
        (lambda: unanimo.refuse({"missing": 3}), 409, ";refused;refused;3"),
        (lambda: unanimo.refuse("x" * 511), 409, ";;refused;3"),
    ],
)
def test_each_reply_has_its_report(serve: Serve, handler: Callable[[], object], status: int, report: str) -> None:
    response = serve(handler, HEADERS)
    assert (response.status_code, reports(response)) == (status, [report])


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"unanimo-context": str(CONTEXT)[:-1]}, "damaged"),
        ({"unanimo-context": str(replace(CONTEXT, remaining_ms=0))}, "expired"),
        ({"unanimo-context": str(replace(CONTEXT, cluster="bank"))}, "cluster bank"),
        ({"unanimo-call": ""}, "number"),
    ],
)
def test_a_bad_context_does_not_reach_the_handler(serve: Serve, change: dict[str, str], cause: str) -> None:
    response = serve(lambda: 1 / 0, HEADERS | change)
    assert response.status_code == 400
    assert cause in response.json()["detail"]


@pytest.mark.parametrize("library", [httpx, httpx2])
def test_calls_are_numbered_reported_and_not_redirected(serve: Serve, library: Any) -> None:
    seen: list[tuple[str, str, str]] = []

    def service(request: Any) -> Any:
        seen.append((request.url.path, request.headers.get("unanimo-call"), request.headers.get("unanimo-path")))
        if request.url.path == "/lost":
            raise library.ReadError("lost")
        if request.url.path == "/moved":
            return library.Response(307, headers={"location": "/", "unanimo-branch": CONTEXT.untouched("3.1")})
        return library.Response(200)

    http = unanimo.wrap(library.Client(transport=library.MockTransport(service), follow_redirects=True))

    def handler() -> None:
        http.post("http://127.0.0.1/moved")
        with unanimo.outside():
            http.post("http://127.0.0.1/apart")
        with unanimo.Executor() as executor:
            executor.submit(http.post, "http://127.0.0.1/lost")

    assert reports(serve(handler, HEADERS)) == [";;untouched;3.1", ";307;replied;3.1", ";0;replied;3.2"]
    assert [*seen] == [("/moved", "3.1", "seats"), ("/apart", None, None), ("/lost", "3.2", "seats")]


def test_a_call_that_is_too_deep_is_not_sent(serve: Serve) -> None:
    http = unanimo.wrap(httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200))))
    number = ".".join("1" * 16)

    def handler() -> None:
        with suppress(unanimo.JoinError):
            http.post("http://127.0.0.1/")

    assert reports(serve(handler, HEADERS | {"unanimo-call": number})) == [f";failed;refused;{number}"]


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_handler_that_has_made_a_call_cannot_redirect(serve: Serve, status: int) -> None:
    http = unanimo.wrap(httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200))))
    response = serve(lambda: http.post("http://127.0.0.1/"), HEADERS, status)
    assert (response.status_code, reports(response)) == (500, [";200;replied;3.1", ";failed;refused;3"])
    response = serve(unanimo.only_reads, HEADERS, status)
    assert (response.status_code, reports(response)) == (status, [";;untouched;3"])


def test_the_reports_cover_a_teardown_after_the_reply(serve: Serve) -> None:
    response = serve(unanimo.only_reads, HEADERS, teardown=lambda: 1 / 0)
    assert (response.status_code, reports(response)) == (500, [";;refused;3"])


def test_a_reply_beyond_the_limit_aborts() -> None:
    def app(_: WSGIEnvironment, start_response: StartResponse) -> Iterator[bytes]:
        unanimo.only_reads()
        start_response("200 OK", [])
        return repeat(bytes(1 << 20), 100)

    transport = httpx.WSGITransport(unanimo.WSGIMiddleware(app, cluster="shop"))
    response = httpx.Client(transport=transport).post("http://127.0.0.1/", headers=HEADERS)
    assert reports(response) == [";failed;refused;3"]


@pytest.mark.parametrize(
    "error",
    [
        LookupError("hunter2"),
        unanimo.Unknown("NO_ANSWER", "the time is up", key="hunter2", transaction=None),
        unanimo.Aborted("t", "refused", "hunter2", may_pass=False, final=True, participant=None, refusal=None),
    ],
)
def test_a_report_has_only_the_class_of_an_exception(serve: Serve, error: Exception) -> None:
    def handler() -> None:
        raise error

    report = serve(handler, HEADERS).headers["unanimo-branch"]
    assert type(error).__name__ in report
    assert "hunter2" not in report


def test_a_report_does_not_repeat_a_malformed_participant(serve: Serve) -> None:
    def handler() -> None:
        with unanimo.sqlalchemy(Session, "postgres://ann:hunter2@127.0.0.1/shop"):
            pass

    report = serve(handler, HEADERS).headers["unanimo-branch"]
    assert "participant" in report
    assert "hunter2" not in report
