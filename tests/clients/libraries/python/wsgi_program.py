"""The conformance services for WSGI: `django|flask service AUDIENCE PORT`."""

import json
import os
import sys
import threading
import time
from collections.abc import Iterable
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

import serving
from chancery import caller
from chancery.wsgi import protect
from serving import cluster, work_until_stopped

framework, _, audience, port = sys.argv[1:]
urlpatterns: list[Any] = []


def handle(path: str, id: str, body: bytes) -> tuple[dict[str, object], int, dict[str, str]]:
    """Returns the response's JSON, status and headers."""
    match path:
        case "/work":
            work_until_stopped(caller(), id)
            caller().check()
        case "/fork":
            if (child := os.fork()) == 0:
                try:
                    work_until_stopped(caller(), id)
                finally:
                    os._exit(0)
            os.waitpid(child, 0)
            while True:
                caller().check()
                time.sleep(0.05)
        case "/hold":
            held = caller().hold()

            def work() -> None:
                with held as holder:
                    work_until_stopped(holder, id)

            threading.Thread(target=work, daemon=True).start()
            return {}, 202, {}
        case "/tool":
            serving.check_tool(json.loads(body))
        case "/claims":
            return serving.some_claims(), 200, {}
    return serving.identity(), 200, serving.stats_header()


def with_django() -> WSGIApplication:
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpRequest, JsonResponse
    from django.urls import re_path

    def view(request: HttpRequest) -> JsonResponse:
        data, status, headers = handle(request.path, request.GET.get("id", ""), request.body)
        return JsonResponse(data, status=status, headers=headers)

    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
    urlpatterns.append(re_path("", view))
    return get_wsgi_application()


def with_flask() -> WSGIApplication:
    from flask import Flask, request

    app = Flask(__name__)

    @app.before_request  # It answers every path, without the router's redirects.
    def view() -> tuple[dict[str, object], int, dict[str, str]]:
        return handle(request.path, request.args.get("id", ""), request.get_data())

    return app.wsgi_app


app = {"django": with_django, "flask": with_flask}[framework]()
protected = protect(app, audience, "read", cluster=cluster)
checking_tools = protect(app, audience, "read", check_tools=False, cluster=cluster)


def service(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    """Only `/tool` checks tool limits, so every other route must refuse them."""
    chosen = checking_tools if environ["PATH_INFO"] == "/tool" else protected
    return chosen(environ, start_response)


serving.run_gunicorn(service, int(port), "gthread")
