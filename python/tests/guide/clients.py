"""The other clients of docs/python.md."""

import asyncio

import aiohttp
import requests

from chancery import Auth

url = "https://ledger.example/v1"
print(requests.get(url + "/balance", auth=Auth(url)).text)


async def main() -> None:
    async with aiohttp.ClientSession(middlewares=[Auth(url)]) as session:
        print(await (await session.get(url + "/balance")).text())


asyncio.run(main())
