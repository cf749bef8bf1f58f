"""A gRPC test service with one handler of each style. Its messages are raw bytes."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import grpc

import chancery.grpc
from chancery import caller


class Threaded:
    def __init__(self) -> None:
        self.events: list[str] = []
        self.release = threading.Event()

    def who(self, request: bytes, context: Any) -> Any:
        if request == b"abort":
            context.abort(grpc.StatusCode.NOT_FOUND, "no such account")
        if request == b"wait":
            self.events.append("waiting")
            self.release.wait()
            caller().check()
        return caller().subject.encode()

    def watch(self, request: bytes, context: Any) -> Any:
        """Yields one response, then blocks without checking whether the call was cancelled."""
        try:
            yield caller().subject.encode()
            if request == b"fail":
                raise ValueError("a bug in the handler")
            self.release.wait()
            yield b"more"
        finally:
            self.events.append("closed")

    def upload(self, requests: Iterator[bytes], context: Any) -> Any:
        try:
            for request in requests:
                self.events.append(request.decode())
            self.events.append("committed")
        finally:
            self.events.append("closed")
        return caller().subject.encode()

    def echo(self, requests: Iterator[bytes], context: Any) -> Any:
        yield from requests


class Asynchronous:
    def __init__(self) -> None:
        self.events: list[str] = []
        self.release = threading.Event()

    async def who(self, request: bytes, context: Any) -> Any:
        if request == b"abort":
            await context.abort(grpc.StatusCode.NOT_FOUND, "no such account")
        if request == b"wait":
            self.events.append("waiting")
            await asyncio.to_thread(self.release.wait)
            caller().check()
        return caller().subject.encode()

    async def watch(self, request: bytes, context: Any) -> Any:
        try:
            yield caller().subject.encode()
            if request == b"fail":
                raise ValueError("a bug in the handler")
            await asyncio.to_thread(self.release.wait)
            yield b"more"
        finally:
            self.events.append("closed")

    async def upload(self, requests: AsyncIterator[bytes], context: Any) -> Any:
        try:
            async for request in requests:
                self.events.append(request.decode())
            self.events.append("committed")
        finally:
            self.events.append("closed")
        return caller().subject.encode()

    async def echo(self, _: Any, context: Any) -> Any:
        while (request := await context.read()) is not grpc.aio.EOF:
            await context.write(request)


Ledger = Threaded | Asynchronous


def handlers(ledger: Ledger) -> list[grpc.GenericRpcHandler]:
    methods: dict[str, Any] = {
        "Who": grpc.unary_unary_rpc_method_handler(ledger.who),
        "Watch": grpc.unary_stream_rpc_method_handler(ledger.watch),
        "Upload": grpc.stream_unary_rpc_method_handler(ledger.upload),
        "Echo": grpc.stream_stream_rpc_method_handler(ledger.echo),
    }
    health: Any = {"Check": grpc.unary_unary_rpc_method_handler(lambda *_: b"ok")}
    services = {"bank.Ledger": methods, "grpc.health.v1.Health": health, "bank.Other": health}
    return [grpc.method_handlers_generic_handler(*it) for it in services.items()]


def listen(server: Any, credentials: grpc.ServerCredentials | None) -> str:
    if credentials:
        return f"localhost:{server.add_secure_port('localhost:0', credentials)}"
    return f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"


@contextmanager
def threaded_server(ledger: Ledger, url: str, credentials: Any = None) -> Iterator[str]:
    protect = chancery.grpc.server_interceptor(url, "ledger:read", public=["grpc.health.v1.Health"])
    server = grpc.server(ThreadPoolExecutor(), interceptors=[protect])
    server.add_generic_rpc_handlers(handlers(ledger))
    target = listen(server, credentials)
    server.start()
    try:
        yield target
    finally:
        ledger.release.set()
        server.stop(None).wait()


@contextmanager
def asyncio_server(ledger: Ledger, url: str, credentials: Any = None) -> Iterator[str]:
    async def start() -> tuple[grpc.aio.Server, str]:
        public = ["/grpc.health.v1.Health/Check"]
        protect = chancery.grpc.aio_server_interceptor(url, "ledger:read", public=public)
        server = grpc.aio.server(interceptors=[protect])
        server.add_generic_rpc_handlers(handlers(ledger))
        target = listen(server, credentials)
        await server.start()
        return server, target

    server, target = run(start())
    try:
        yield target
    finally:
        ledger.release.set()
        run(server.stop(None))


# All tests share this event loop, because grpc.aio supports only one loop at a time.
_loop = asyncio.new_event_loop()
threading.Thread(target=_loop.run_forever, daemon=True).start()


def run(work: Any) -> Any:
    return asyncio.run_coroutine_threadsafe(work, _loop).result(180)
