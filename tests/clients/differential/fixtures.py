"""The addresses and data that servers and clients share."""

import hashlib
import random

SECRET = "sk-madeup0123456789abcdefghijklmnopqrstuv"
NGINX_NO_SECRET = "http://web.test:8438"
NGINX_PLAIN = "http://web.test:8440"
NGINX_HTTP1 = "https://web.test:8441"
NGINX_HTTP2 = "https://web.test:8442"
NGINX_FEW_STREAMS = "https://web.test:8447"
ORIGIN = "https://web.test:8443"
GITEA = "https://git.test:8444"
S3 = "https://s3.test:8445"
GRPC = "grpc.test:8446"
# The sizes of TLS records, HTTP/2 windows, and the proxy's and the gateway's buffers.
SIZES = [0, 1, 100, 16 << 10, 64 << 10, 128 << 10, 512 << 10, 1 << 20, 4 << 20]
# What people put into search terms, file names and object keys.
WORDS = [
    *["a+b", "a&b=c", "100%", "50%off", "%udacity", "é", "日本語", "🙂", "[1]", "{x}"],
    *["a|b", "a^b", "it's", "a;b", "a:b@c", "~a", "a,b", "(1)", "$x", "*"],
    *["a b", "a\\b", "a\tb", "a...b", "why?...", ".hidden", "a//b", "a#b", '"q"', "a>b", "`a`"],
]
# The gateway refuses paths with these on purpose.
AMBIGUOUS_WORDS = ["a\nb", "5%0a", "...", "%u002e"]
SECRET_FILE = b"." * 300 + SECRET.encode() + b"." * 300


def content(size: int) -> bytes:
    return random.Random(size).randbytes(size)


def summary(data: bytes) -> str:
    return repr(data) if len(data) <= 300 else f"{len(data)} bytes, {hashlib.sha256(data).hexdigest()[:16]}"
