"""A service that calls the example ledger of docs/python.md on behalf of its own callers."""

import os

import httpx
from fastapi import FastAPI

from chancery import Auth, caller, protect

LEDGER = "https://ledger.example/v1"
app = FastAPI()
app.add_middleware(protect, url=os.environ["FRONT"])
ledger = httpx.Client(auth=Auth(LEDGER, subject_token=lambda: caller().token))


@app.get("/balance")
def balance() -> str:
    return ledger.get(f"{LEDGER}/balance").text
