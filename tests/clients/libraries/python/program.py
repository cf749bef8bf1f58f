"""The conformance program of the Python package: `service AUDIENCE PORT` or `client PORT`."""

import asyncio
import os
import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache

import chancery
import httpx
import serving
import uvicorn
from chancery import Auth, caller, protect
from fastapi import FastAPI, Request, Response
from fastapi.responses import JSONResponse, PlainTextResponse
from serving import cluster, say, work_until_stopped

METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
subject: ContextVar[str] = ContextVar("subject")
service, client = FastAPI(), FastAPI()
tasks: set[asyncio.Task[None]] = set()


async def in_fork(work: Callable[[], str]) -> str:
    reading, writing = os.pipe()
    if (child := os.fork()) == 0:
        try:
            os.write(writing, work().encode())
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as result:
        await asyncio.to_thread(os.waitpid, child, 0)
        return result.read()


@service.api_route("/work", methods=METHODS)
async def work(id: str) -> None:
    say(f"began {id}")
    try:
        while True:
            caller().check()
            await asyncio.sleep(0.05)
    finally:
        say(f"ended {id}")


@service.api_route("/hold", methods=METHODS, status_code=202)
async def hold(id: str) -> None:
    held = caller().hold()

    async def until_stopped() -> None:
        with held as holder:
            say(f"began {id}")
            await holder.stopped.wait()
            say(f"ended {id}")

    tasks.add(task := asyncio.create_task(until_stopped()))
    task.add_done_callback(tasks.discard)


@service.api_route("/fork", methods=METHODS)
async def fork(id: str) -> None:
    await in_fork(lambda: work_until_stopped(caller(), id))
    await caller().stopped.wait()
    caller().check()


@service.post("/tool")
async def tool(request: Request) -> None:
    serving.check_tool(await request.json())


@service.get("/claims")
async def claims() -> dict[str, object]:
    return serving.some_claims()


@service.exception_handler(404)
async def identify(request: Request, error: Exception) -> Response:
    return JSONResponse(serving.identity(), headers=serving.stats_header())


@cache
def auth_for(audience: str, tenant: str | None, is_exchange: bool) -> Auth:
    token = subject.get if is_exchange else None
    return Auth(audience, "read", tenant=tenant, subject_token=token, cluster=cluster, max_wait=0)


@client.get("/")
async def call(
    audience: str,
    url: str,
    method: str = "GET",
    fork: bool = False,
    tenant: str | None = None,
    subject_token: str = "",
    upload: int = 0,
) -> Response:
    subject.set(subject_token)
    auth = auth_for(audience, tenant, bool(subject_token))

    def request() -> str:
        try:
            with httpx.Client(auth=auth, timeout=60) as http:
                body = iter([b"x" * upload]) if upload else None
                return str(http.request(method, url, content=body, follow_redirects=True).status_code)
        except chancery.Stopped:
            return "stopped"
        except chancery.Throttled:
            return "throttled"
        except chancery.Unavailable:
            return "unavailable"
        except chancery.ChanceryError:
            return "refused"

    return PlainTextResponse(await (in_fork(request) if fork else asyncio.to_thread(request)))


is_service = sys.argv[1] == "service"
app = protect(service, sys.argv[2], "read", cluster=cluster) if is_service else client
if is_service and serving.WORKERS:
    serving.run_gunicorn(app, int(sys.argv[-1]), "asgi")
else:
    uvicorn.run(app, port=int(sys.argv[-1]), log_level="warning")
