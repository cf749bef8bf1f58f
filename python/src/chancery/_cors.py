"""Lets an app's CORS policy answer preflights, and apply to the responses of `protect` itself.

A preflight has no token. Passing it to the app could run a handler that accepts any method, so only
a copy of the app's CORS middleware sees it, with no handler behind it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from copy import copy
from typing import Any

from ._asgi import ASGIApp, Scope

MAX_LAYERS = 64


def is_preflight(scope: Scope) -> bool:
    names = {name for name, _ in scope["headers"]}
    wanted = {b"origin", b"access-control-request-method"}
    return scope.get("method") == "OPTIONS" and wanted <= names and b"authorization" not in names


def cors_of(app: ASGIApp) -> Callable[[ASGIApp], ASGIApp] | None:
    """A function that wraps another app in the Starlette `CORSMiddleware` of `app`, if any."""
    kind = getattr(sys.modules.get("starlette.middleware.cors"), "CORSMiddleware", None)
    policy = _find(kind, app) if kind else None
    if policy is None:
        return None

    def wrap(inner: ASGIApp) -> ASGIApp:
        middleware: Any = copy(policy)
        middleware.app = inner
        wrapped: ASGIApp = middleware
        return wrapped

    return wrap


def _find(kind: Any, layer: Any) -> object:
    for _ in range(MAX_LAYERS):
        if isinstance(layer, kind):
            return layer
        for added in getattr(layer, "user_middleware", ()):
            if isinstance(added.cls, type) and issubclass(added.cls, kind):
                create: Any = added.cls
                return create(layer, *added.args, **added.kwargs)
        layer = getattr(layer, "app", None)
    return None
