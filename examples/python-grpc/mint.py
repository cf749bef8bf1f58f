"""An agent that mints a token over gRPC, and prints it."""

import argparse
import sys
from pathlib import Path

import grpc
from google.rpc.error_details_pb2 import ErrorInfo  # type: ignore[import-untyped]
from grpc_status import rpc_status  # type: ignore[import-untyped]
from mutual_tls import credentials

from chancery.v1 import token_pb2, token_pb2_grpc


def reason_code(error: grpc.RpcError) -> str:
    status, info = rpc_status.from_call(error), ErrorInfo()
    if status and any(detail.Unpack(info) for detail in status.details):
        return str(info.reason)
    return ""  # The error is from the transport, not from a node.


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--node", default="127.0.0.1:7411", help="API address of any node")
parser.add_argument("--profile", default="billing", type=Path, help="the agent's profile directory")
options = parser.parse_args()

with grpc.secure_channel(options.node, credentials(options.profile)) as channel:
    request = token_pb2.MintRequest(audience="https://ledger.example/v1", scopes=["ledger:read"])
    try:
        minted = token_pb2_grpc.TokenServiceStub(channel).Mint(request, timeout=10)
    except grpc.RpcError as error:
        sys.exit(f"{reason_code(error)}: {error.details()}")
    print(minted.token)
