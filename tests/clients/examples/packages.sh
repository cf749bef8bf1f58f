#!/bin/sh
# Installs the Python and TypeScript packages as the manual says, in a copy of
# the sources that it makes in the current directory, and imports both.
set -eu
sources=$(cd "$(dirname "$0")/../../.." && pwd)
mkdir clone
tar -C "$sources" --exclude node_modules -cf - LICENSE deploy/package/clients.sh python typescript | tar -C clone -xf -
cd clone
python3 -m venv venv
PATH="$PWD/venv/bin:$PATH"
echo '{}' >package.json

pip install ./python
python -c 'from chancery import Auth'
pip install ./python fastapi uvicorn httpx
python -c 'import fastapi, httpx, uvicorn'
pip install './python[grpc]'
python -c 'from chancery.v1 import revocation_pb2_grpc, token_pb2_grpc; from grpc_status import rpc_status'

deploy/package/clients.sh ./packages
npm install ./packages/chancery-client-0.12.0.tgz
node --input-type=module --eval 'import { Auth } from "@chancery/client"'
