"""An agent that gets its tokens from a node, and calls the service once a second."""

import time

import httpx

from chancery import Auth, Cluster

client = httpx.Client(auth=Auth("http://localhost:8000", cluster=Cluster.from_env()))
while True:
    print(client.get("http://localhost:8000/orders").json())
    time.sleep(1)
