"""Generated gRPC stubs for a node's API. They need this package's `grpc` extra.

Each file in proto/chancery/v1 has a module of messages, such as `token_pb2`. A file with a service
also has a module with its client, such as `token_pb2_grpc`.
"""

try:
    import google.protobuf  # noqa: F401
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "chancery.v1 needs grpcio and protobuf: install the chancery package with its [grpc] extra",
        name=error.name,
    ) from error
