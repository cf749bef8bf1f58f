"""The Flask service of docs/python.md."""

# mypy: disable-error-code="method-assign, assignment"

from flask import Flask

from chancery import Cluster, caller, wsgi

app = Flask(__name__)
cluster = Cluster.from_env(reuse=True)
app.wsgi_app = wsgi.protect(app.wsgi_app, "http://localhost:8000", "read", cluster=cluster)


@app.get("/orders")
def orders() -> str:
    return f"3 orders for {caller().subject}"
