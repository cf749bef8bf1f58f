"""Interceptors for grpcio: add tokens to a client's calls, and require them in a server."""

try:
    import grpc  # noqa: F401
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "chancery.grpc needs grpcio: install the chancery package with its [grpc] extra",
        name=error.name,
    ) from error

from ._aio_client import aio_channel, aio_client_interceptors
from ._aio_server import aio_server_interceptor
from ._client import channel, client_interceptor
from ._server import server_interceptor

__all__ = [
    "aio_channel",
    "aio_client_interceptors",
    "aio_server_interceptor",
    "channel",
    "client_interceptor",
    "server_interceptor",
]
