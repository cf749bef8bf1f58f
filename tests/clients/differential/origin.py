"""The applications behind the servers: an HTTP handler that the query controls, and a gRPC service."""

import gzip
import time
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import parse_qsl

import grpc
from fixtures import content, summary
from harness import SECRET
from harness.certificates import CERTIFICATE, KEY
from harness.web import Handler, Server


class Origin(Handler):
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
    pair = Path(KEY).read_bytes(), Path(CERTIFICATE).read_bytes()
    server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([pair]))
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    Server(Origin, 8439, has_tls=False)
    Server(Origin, 8443)
    serve_grpc(8446)
