"""Makes API calls with real client libraries, which use their default retries.

`programs.py CLIENT` makes one call for each line of input, and prints `sent` or the client's error. Imports
are inside each client's function, so that one client's tracer does not patch the modules of another.
"""

import asyncio
import os
import sys
import uuid
from collections.abc import Callable

Call = Callable[[], object]


def post(**headers: str) -> None:
    import requests

    response = requests.post("https://api.test/refunds", json={"amount": 5}, headers=headers)
    if not response.ok:
        raise RuntimeError(response.text)


def graph() -> Call:
    from azure.core.credentials import AccessToken
    from msgraph import GraphServiceClient
    from msgraph.generated.models.message import Message
    from msgraph.generated.users.item.send_mail.send_mail_post_request_body import SendMailPostRequestBody

    class Placeholder:
        def get_token(self, *_scopes: str, **_options: object) -> AccessToken:
            return AccessToken(os.environ["API_KEY"], 2**32)

    client, loop = GraphServiceClient(Placeholder()), asyncio.new_event_loop()
    mail = SendMailPostRequestBody(message=Message(subject="Hello"))
    return lambda: loop.run_until_complete(client.me.send_mail.post(mail))


def stripe() -> Call:
    import stripe

    stripe.enable_telemetry = False
    # Stripe's SDK trusts only its own CA bundle.
    stripe.ca_bundle_path = os.environ["SSL_CERT_FILE"]
    client = stripe.StripeClient(os.environ["API_KEY"])
    return lambda: client.v1.refunds.create({"charge": "ch_1", "amount": 5})


def opentelemetry() -> Call:
    os.environ["OTEL_PROPAGATORS"] = "tracecontext,baggage,b3,b3multi,jaeger,xray,ottrace,gcp_trace"
    from opentelemetry import baggage, trace
    from opentelemetry.context import attach
    from opentelemetry.instrumentation.requests import RequestsInstrumentor
    from opentelemetry.sdk.trace import TracerProvider

    trace.set_tracer_provider(TracerProvider())
    RequestsInstrumentor().instrument()

    def call() -> None:
        # Add baggage that differs in each call. Jaeger's and OpenTracing's propagators send each baggage item
        # as a header.
        attach(baggage.set_baggage("turn", uuid.uuid4().hex))
        with trace.get_tracer("agent").start_as_current_span("refund"):
            post()

    return call


def datadog() -> Call:
    for feature in "CRASHTRACKING", "INSTRUMENTATION_TELEMETRY", "REMOTE_CONFIGURATION":
        os.environ[f"DD_{feature}_ENABLED"] = "false"
    import ddtrace
    from ddtrace.trace import tracer

    ddtrace.patch(requests=True)

    def call() -> None:
        with tracer.trace("refund"):
            post()

    return call


def sentry() -> Call:
    import sentry_sdk

    sentry_sdk.init(os.environ["SENTRY_DSN"], traces_sample_rate=1.0)

    def call() -> None:
        sentry_sdk.traces.new_trace()
        with sentry_sdk.traces.start_span(name="refund"):
            post()

    return call


def unknown_header() -> Call:
    return lambda: post(**{"X-Attempt-Id": str(uuid.uuid4())})


if __name__ == "__main__":
    clients = [graph, stripe, opentelemetry, datadog, sentry, unknown_header]
    attempt = {client.__name__: client for client in clients}[sys.argv[1]]()
    for _ in sys.stdin:
        try:
            attempt()
            print("sent")
        except Exception as error:
            print(f"{type(error).__name__}:", *str(error).split())
