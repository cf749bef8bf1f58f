"""The Python client and service of the drill: program.py client|service|caller URL."""

import sys
import time

import httpx
import uvicorn
from chancery import Auth, protect
from starlette.responses import Response

mode, url = sys.argv[1:]
if mode == "service":
    app = protect(Response(), url=url, scopes="read")
    uvicorn.run(app, port=httpx.URL(url).port or 80, lifespan="off", log_level="warning")
    sys.exit()
# In `caller` mode, the program calls an outside API and sends no token. The local proxy of `agent run` adds
# the token.
client = httpx.Client(auth=Auth(url) if mode == "client" else None, timeout=60)
while True:
    try:
        response = client.get(url, headers={"Connection": "close"})
        print("call:", response.status_code, response.text.strip())
    except Exception as error:
        print("call:", repr(error))
    time.sleep(0.1)
