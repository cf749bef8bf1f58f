"""A service that is an agent too, and forwards calls to the ledger of docs/python.md."""

import os

import httpx
from fastapi import FastAPI

from chancery import Auth, caller, protect

url = "https://ledger.example/v1"
backend = os.environ["BACKEND"]
app = FastAPI()
app.add_middleware(protect, url=url)


@app.get("/v1/balance")
def balance() -> str:
    auth = Auth(url, subject_token=caller().token, origin=backend)
    return httpx.get(backend + "/v1/balance", auth=auth).text
