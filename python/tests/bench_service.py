"""An empty ASGI app under uvicorn, for benchmarks: `bare|jwt|protect URL JWKS SOCKET`."""

import sys
from functools import cache

import jwt
import uvicorn

from chancery import protect
from chancery._asgi import Receive, Scope, Send

mode, url, jwks, socket = sys.argv[1:]
keys = jwt.PyJWKSet.from_json(jwks)


@cache
def key_of(header: bytes) -> jwt.PyJWK:
    return keys[jwt.get_unverified_header(header + b"..")["kid"]]


async def bare(scope: Scope, receive: Receive, send: Send) -> None:
    headers = [(b"content-length", b"0")]
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body"})


async def verified(scope: Scope, receive: Receive, send: Send) -> None:
    token = dict(scope["headers"])[b"authorization"].removeprefix(b"Bearer ")
    key = key_of(token.partition(b".")[0])
    jwt.decode(token, key, [key.algorithm_name], audience=url)
    await bare(scope, receive, send)


app = protect(bare, url) if mode == "protect" else {"bare": bare, "jwt": verified}[mode]
uvicorn.run(app, uds=socket, log_level="warning", lifespan="off")
