"""Puts the routes behind each framework and the SDK's middleware."""

import json
from typing import Any

lazy from django.conf import settings
lazy from django.core.wsgi import get_wsgi_application
lazy from django.http import HttpRequest, JsonResponse
lazy from django.urls import path as route
lazy from fastapi import FastAPI, Request
lazy from fastapi.concurrency import run_in_threadpool
lazy from fastapi.responses import JSONResponse
lazy from flask import Flask, jsonify, request

import unanimo
from routes import Routes
from runtimes import finish

urlpatterns: list[Any] = []


def flask(routes: Routes) -> unanimo.WSGIMiddleware:
    app = Flask(__name__)

    @app.route("/<path:path>", methods=["GET", "POST"])
    def serve(path: str) -> Any:
        body, status = finish(routes.serve(path, dict(request.headers), json.loads(request.data or "{}")))
        return jsonify(body), status

    return unanimo.WSGIMiddleware(app)


def django(routes: Routes) -> unanimo.WSGIMiddleware:
    def serve(request: HttpRequest, path: str) -> JsonResponse:
        body, status = finish(routes.serve(path, request.headers, json.loads(request.body or "{}")))
        return JsonResponse(body, status=status, safe=False)

    settings.ROOT_URLCONF = __name__
    urlpatterns.append(route("<path:path>", serve))
    return unanimo.WSGIMiddleware(get_wsgi_application())


def fastapi(routes: Routes) -> FastAPI:
    app = FastAPI()
    app.add_middleware(unanimo.Middleware)

    async def serve(request: Request) -> JSONResponse:
        job = routes.serve(request.path_params["path"], request.headers, json.loads(await request.body() or "{}"))
        return JSONResponse(*await (run_in_threadpool(finish, job) if routes.blocking else job))

    app.add_route("/{path:path}", serve, methods=["GET", "POST"])
    return app
