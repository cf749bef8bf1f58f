"""A service that asks a node about each request's token."""

from fastapi import FastAPI

from chancery import Cluster, caller, protect

app = FastAPI()
app.add_middleware(
    protect, url="http://localhost:8000", scopes="orders:read", cluster=Cluster.from_env()
)


@app.get("/orders")
async def orders() -> str:
    return f"3 orders for {caller().subject}"
