"""The FastAPI service of docs/python.md."""

from fastapi import FastAPI

from chancery import Cluster, caller, protect

app = FastAPI()
cluster = Cluster.from_env(reuse=True)
app.add_middleware(protect, url="http://localhost:8000", scopes="read", cluster=cluster)


@app.get("/orders")
async def orders() -> str:
    return f"3 orders for {caller().subject}"
