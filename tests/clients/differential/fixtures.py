"""The addresses and data that servers and clients share."""

import hashlib
import random

from harness import SECRET

NGINX_NO_SECRET = "http://web.test:8438"
NGINX_PLAIN = "http://web.test:8440"
NGINX_HTTP1 = "https://web.test:8441"
NGINX_HTTP2 = "https://web.test:8442"
NGINX_FEW_STREAMS = "https://web.test:8447"
ORIGIN = "https://web.test:8443"
GRPC = "grpc.test:8446"
# The sizes of TLS records, HTTP/2 windows, and the proxy's and the gateway's buffers.
SIZES = [0, 1, 100, 16 << 10, 64 << 10, 128 << 10, 512 << 10, 1 << 20, 4 << 20]
# The gateway refuses paths with these on purpose.
AMBIGUOUS_WORDS = ["a\nb", "5%0a", "...", "%u002e"]
SECRET_FILE = b"." * 300 + SECRET.encode() + b"." * 300


def content(size: int) -> bytes:
    return random.Random(size).randbytes(size)


def summary(data: bytes) -> str:
    return repr(data) if len(data) <= 300 else f"{len(data)} bytes, {hashlib.sha256(data).hexdigest()[:16]}"
