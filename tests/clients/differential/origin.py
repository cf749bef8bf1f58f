"""The applications behind the servers: an HTTP handler that the query controls, and a gRPC service."""

import contextlib
import gzip
import ssl
import threading
import time
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

import grpc

from fixtures import SECRET, content, summary


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def handle(self) -> None:
        with contextlib.suppress(OSError, ValueError):
            super().handle()

    def read_body(self) -> bytes:
        chunks = [self.rfile.read(int(self.headers.get("Content-Length", 0)))]
        while "Transfer-Encoding" in self.headers:
            size = int(self.rfile.readline(), 16)
            chunks.append(self.rfile.read(size + 2)[:-2])
            if not size:
                break
        return b"".join(chunks)

    def respond(self) -> None:
        query = dict(parse_qsl(self.path.partition("?")[2]))
        if "early" in query:
            # Unlike nginx, this closes the connection without reading the upload.
            self.send_error(413)
            return
        received = self.read_body()
        body = content(int(query["size"])) if "size" in query else summary(received).encode()
        status, framing = int(query.get("status", 200)), query.get("framing", "length")
        silence = float(query.get("silence", 0))
        self.send_response(status if self.headers["Authorization"] == f"Bearer {SECRET}" else 401)
        for name, value in self.headers.items():
            if name.lower().startswith(("x-test", "content-type", "content-encoding", "range")):
                self.send_header(f"Seen-{name}", value)
        if coding := query.get("coding"):
            body = gzip.compress(body, 1, mtime=0) if coding == "gzip" else zlib.compress(body, 1)
            self.send_header("Content-Encoding", coding)
        if status in (204, 304):
            self.end_headers()
            return
        if framing == "length":
            self.send_header("Content-Length", str(len(body)))
        elif framing == "chunked":
            self.send_header("Transfer-Encoding", "chunked")
        if framing == "close" or query.get("end") == "close":
            self.send_header("Connection", "close")
        self.end_headers()
        if self.command == "HEAD":
            return
        for index, part in enumerate([body[: len(body) // 2], body[len(body) // 2 :]]):
            if index and query.get("end") == "cut":
                self.close_connection = True
                return
            time.sleep(silence * index)
            if part:
                self.wfile.write(b"%x\r\n%s\r\n" % (len(part), part) if framing == "chunked" else part)
        if framing == "chunked":
            self.wfile.write(b"0\r\n\r\n")

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = respond


class Server(ThreadingHTTPServer):
    request_queue_size = 128


def serve_http(port: int, has_tls: bool) -> None:
    server = Server(("127.0.0.1", port), Handler)
    if has_tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("public.crt", "private.key")
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def chat(messages: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    metadata = dict(context.invocation_metadata())
    if metadata.get("authorization") != f"Bearer {SECRET}":
        context.abort(grpc.StatusCode.UNAUTHENTICATED, "wrong key")
    context.set_compression(grpc.Compression[metadata["compression"]])
    context.set_trailing_metadata([("echo-bin", metadata["echo-bin"])])
    for message in messages:
        if message == b"fail":
            context.abort(grpc.StatusCode.NOT_FOUND, "100% not found: é")
        if message.startswith(b"sleep "):
            time.sleep(float(message[6:]))
        yield SECRET.encode() * 20 if message == b"secret" else message


def serve_grpc(port: int) -> None:
    methods = {"Chat": grpc.stream_stream_rpc_method_handler(chat)}
    server = grpc.server(ThreadPoolExecutor(8), [grpc.method_handlers_generic_handler("test.Echo", methods)])
    pair = Path("private.key").read_bytes(), Path("public.crt").read_bytes()
    server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([pair]))
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    serve_http(8439, has_tls=False)
    serve_http(8443, has_tls=True)
    serve_grpc(8446)
