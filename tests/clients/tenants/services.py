"""An A2A sub-agent (`services.py URL NEXT-URL`) or the ledger (`services.py URL`).

A sub-agent forwards each message to the next service, on behalf of its caller. The ledger responds with its
caller's identity. The messages are:

    who        only asks for that identity
    wait ID    keeps the request open at every hop
    hold ID    responds at once, and keeps working in the background (under a hold) at every hop

Each service prints `began ID` and `ended ID` around the work for `wait` and `hold`.
"""

import asyncio
import json
import os
import ssl
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

import httpx
import uvicorn
from a2a.client import ClientConfig, create_client
from a2a.helpers import get_message_text, new_text_message
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import AgentCard, AgentInterface, Role, SendMessageRequest
from chancery import Auth, Caller, Cluster, caller, protect
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

LEDGER = "http://localhost:8000"
# A TLS context without root certificates. Loading the system's roots for each client would take most of the
# time of a call.
NO_ROOTS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tasks: set[asyncio.Task[None]] = set()


async def send(url: str, auth: Auth, text: str) -> str:
    async with httpx.AsyncClient(auth=auth, timeout=None, verify=NO_ROOTS) as http:
        if url == LEDGER:
            return (await http.post(url, content=text)).raise_for_status().text
        agent = await create_client(url, ClientConfig(httpx_client=http))
        request = SendMessageRequest(message=new_text_message(text, role=Role.ROLE_USER))
        [answer] = [it async for it in agent.send_message(request)]
        return get_message_text(answer.message)


@contextmanager
def reported(text: str) -> Iterator[None]:
    print("began", text)
    try:
        yield
    finally:
        print("ended", text)


async def work(hold: AbstractContextManager[Caller], text: str) -> None:
    with hold as holder, reported(text):
        await holder.stopped.wait()


def start_work(text: str) -> None:
    if text.startswith("hold"):
        tasks.add(asyncio.create_task(work(caller().hold(), text)))


class SubAgent(AgentExecutor):
    def __init__(self, onward: str, cluster: Cluster) -> None:
        self._onward, self._cluster = onward, cluster

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        text = context.get_user_input()
        start_work(text)
        auth = Auth(self._onward, subject_token=caller().token, cluster=self._cluster)
        with reported(f"calling for {text}"):
            answer = await send(self._onward, auth, text)
        await event_queue.enqueue_event(new_text_message(answer))

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        raise NotImplementedError


async def ledger(request: Request) -> Response:
    text, who = (await request.body()).decode(), caller()
    start_work(text)
    if text.startswith("wait"):
        with reported(text):
            await asyncio.Event().wait()
    return Response(json.dumps([who.subject, who.actors, who.tenant, who.claim("books"), sorted(who.scopes)]))


def main(url: str, onward: str = "") -> None:
    cluster = Cluster(os.environ["CHANCERY_URL"], profile=os.environ["CHANCERY_PROFILE"])
    routes, scope = [Route("/", ledger, methods=["POST"])], "ledger:read"
    if onward:
        interface = AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")
        card = AgentCard(name=url, supported_interfaces=[interface])
        handler = DefaultRequestHandler(SubAgent(onward, cluster), InMemoryTaskStore(), card)
        routes, scope = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/")], "tasks:send"
    public = ["/.well-known/agent-card.json"]
    app = protect(Starlette(routes=routes), url, scope, public=public, cluster=cluster)
    uvicorn.run(app, port=httpx.URL(url).port or 80, access_log=False)


if __name__ == "__main__":
    main(*sys.argv[1:])
