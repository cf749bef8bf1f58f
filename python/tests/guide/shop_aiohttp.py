"""The service of docs/python.md that checks its calls without middleware."""

from aiohttp import web

from chancery import Cluster, Guard, Refused

guard = Guard("http://localhost:8000", "read", cluster=Cluster.from_env(reuse=True))


async def orders(request: web.Request) -> web.Response:
    token, proof = request.headers.get("authorization"), request.headers.get("dpop")
    try:
        caller = await guard.check_async(token, request.method, request.raw_path, dpop=proof)
    except Refused as refusal:
        return web.Response(status=refusal.status, headers=refusal.headers, body=refusal.body)
    return web.Response(text=f"3 orders for {caller.subject}")


app = web.Application()
app.router.add_get("/orders", orders)
