"""An MCP server on loopback with the tools, resources and prompts that MCP's conformance suite asks for.

mcp_server.py PORT [URL]

With URL it is behind `protect`, as the service of that URL. The suite sends no tokens, so each request that
has none gets one here, in front of `protect`. Without URL anybody may call it.
"""

import asyncio
import base64
import json
import sys
from typing import Annotated, Any

import uvicorn
from chancery import Auth, protect
from mcp.server.mcpserver import Context, MCPServer, Resolve, Sample
from mcp.server.mcpserver.prompts.base import UserMessage
from mcp.types import (
    AudioContent,
    Completion,
    CreateMessageRequest,
    CreateMessageRequestParams,
    CreateMessageResult,
    ElicitRequest,
    ElicitRequestFormParams,
    EmbeddedResource,
    EmptyResult,
    ImageContent,
    InputRequest,
    InputRequiredResult,
    ListRootsRequest,
    SamplingMessage,
    SetLevelRequestParams,
    SubscribeRequestParams,
    TextContent,
    TextResourceContents,
    UnsubscribeRequestParams,
)
from pydantic import BaseModel, Field
from starlette.types import ASGIApp, Receive, Scope, Send

PIXEL = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAIAAACQd1PeAAAADElEQVR4nGP4z8AAAAMBAQDJ/pLvAAAAAElFTkSuQmCC"
SILENCE = base64.b64encode(
    b"RIFF\x26\0\0\0WAVEfmt \x10\0\0\0\1\0\1\0\x40\x1f\0\0\x40\x1f\0\0\1\0\x08\0data\2\0\0\0\x80\x80"
).decode()

server = MCPServer("conformance", version="1", log_level="WARNING")


def image() -> ImageContent:
    return ImageContent(data=PIXEL, mime_type="image/png")


def embedded(uri: str, text: str, mime_type: str = "text/plain") -> EmbeddedResource:
    return EmbeddedResource(resource=TextResourceContents(uri=uri, mime_type=mime_type, text=text))


@server.tool()
def test_simple_text() -> str:
    """Text."""
    return "This is a simple text response for testing."


@server.tool()
def test_image_content() -> ImageContent:
    """An image."""
    return image()


@server.tool()
def test_audio_content() -> AudioContent:
    """A sound."""
    return AudioContent(data=SILENCE, mime_type="audio/wav")


@server.tool()
def test_embedded_resource() -> EmbeddedResource:
    """A resource."""
    return embedded("test://embedded-resource", "This is an embedded resource content.")


@server.tool()
def test_multiple_content_types() -> list[TextContent | ImageContent | EmbeddedResource]:
    """Text, an image and a resource."""
    data = json.dumps({"test": "data", "value": 123})
    resource = embedded("test://mixed-content-resource", data, "application/json")
    return [TextContent(text="Multiple content types test:"), image(), resource]


@server.tool()
def test_error_handling() -> str:
    """Fails."""
    raise RuntimeError("This tool intentionally returns an error for testing")


@server.tool()
async def test_tool_with_logging(ctx: Context) -> str:
    """Logs while it works."""
    for message in ("Tool execution started", "Tool processing data", "Tool execution completed"):
        await ctx.info(message)
        await asyncio.sleep(0.05)
    return "done"


@server.tool()
async def test_tool_with_progress(ctx: Context) -> str:
    """Reports its progress."""
    for progress in (0, 50, 100):
        await ctx.report_progress(progress, 100)
        await asyncio.sleep(0.05)
    return "done"


# Before protocol version 2026-07-28 a tool asks the client while it runs.


@server.tool()
async def test_sampling(prompt: str, ctx: Context) -> str:
    """Asks the client's model."""
    message = SamplingMessage(role="user", content=TextContent(text=prompt))
    # Without `related_request_id`, the request uses the client's standalone stream, which may not be open.
    answer = await ctx.session.create_message([message], max_tokens=100, related_request_id=ctx.request_id)
    return f"LLM response: {answer.content}"


class Account(BaseModel):
    username: str = Field(description="User's response")
    email: str = Field(description="User's email address")


class Defaults(BaseModel):
    name: str = "John Doe"
    age: int = 30
    score: float = 95.5
    status: str = Field("active", json_schema_extra={"enum": ["active", "inactive", "pending"]})
    verified: bool = True


@server.tool()
async def test_elicitation(message: str, ctx: Context) -> str:
    """Asks the user."""
    return f"User response: {await ctx.elicit(message, Account)}"


@server.tool()
async def test_elicitation_sep1034_defaults(ctx: Context) -> str:
    """Asks the user, and proposes the answers."""
    return f"Elicitation completed: {await ctx.elicit('Who are you?', Defaults)}"


@server.tool()
async def test_elicitation_sep1330_enums(ctx: Context) -> str:
    """Asks the user to choose, in each form that a choice can have."""
    names = ["option1", "option2", "option3"]
    titled = [{"const": f"value{n}", "title": f"Option {n}"} for n in (1, 2, 3)]
    choices: dict[str, Any] = {
        "untitledSingle": {"type": "string", "enum": names},
        "titledSingle": {"type": "string", "oneOf": titled},
        "legacyEnum": {"type": "string", "enum": names, "enumNames": ["One", "Two", "Three"]},
        "untitledMulti": {"type": "array", "items": {"type": "string", "enum": names}},
        "titledMulti": {"type": "array", "items": {"anyOf": titled}},
    }
    schema = {"type": "object", "properties": choices}
    answer = await ctx.session.elicit_form("Choose", schema, related_request_id=ctx.request_id)
    return f"Elicitation completed: {answer}"


# In protocol 2026-07-28 a tool returns its input requests, and is called again with the answers.


def question(message: str, name: str, kind: str = "string") -> ElicitRequest:
    schema = {"type": "object", "properties": {name: {"type": kind}}, "required": [name]}
    return ElicitRequest(params=ElicitRequestFormParams(message=message, requested_schema=schema))


def sampling(text: str) -> CreateMessageRequest:
    message = SamplingMessage(role="user", content=TextContent(text=text))
    return CreateMessageRequest(params=CreateMessageRequestParams(messages=[message], max_tokens=100))


def ask(ctx: Context, state: str | None = None, **requests: InputRequest) -> InputRequiredResult | None:
    """The questions, unless each has been answered in `state`."""
    answers = ctx.input_responses or {}
    if requests.keys() <= answers.keys() and ctx.request_state == state:
        return None
    return InputRequiredResult(input_requests=requests, request_state=state)


NAME = question("What is your name?", "name")


@server.tool()
def test_input_required_result_elicitation(ctx: Context) -> str | InputRequiredResult:
    """Asks the user."""
    if asked := ask(ctx, user_name=NAME):
        return asked
    answer = (ctx.input_responses or {})["user_name"]
    return f"Hello, {(getattr(answer, 'content', None) or {}).get('name')}!"


@server.tool()
def test_input_required_result_sampling(ctx: Context) -> str | InputRequiredResult:
    """Asks the client's model."""
    asked = ask(ctx, capital_question=sampling("What is the capital of France?"))
    return asked or str(ctx.input_responses)


@server.tool()
def test_input_required_result_list_roots(ctx: Context) -> str | InputRequiredResult:
    """Asks for the client's directories."""
    return ask(ctx, client_roots=ListRootsRequest()) or str(ctx.input_responses)


@server.tool()
def test_input_required_result_request_state(ctx: Context) -> str | InputRequiredResult:
    """Asks the user, and recognizes the retry by its request state."""
    return ask(ctx, "asked", confirm=question("Please confirm", "ok", "boolean")) or "state-ok"


@server.tool()
def test_input_required_result_tampered_state(ctx: Context) -> str | InputRequiredResult:
    """Refuses a request state that was tampered with."""
    return ask(ctx, "asked", confirm=question("Please confirm", "ok", "boolean")) or "state-ok"


@server.tool()
def test_input_required_result_multiple_inputs(ctx: Context) -> str | InputRequiredResult:
    """Asks for three things at once."""
    asked = ask(
        ctx,
        "asked",
        user_name=NAME,
        greeting=sampling("Generate a greeting"),
        client_roots=ListRootsRequest(),
    )
    return asked or "done"


@server.tool()
def test_input_required_result_multi_round(ctx: Context) -> str | InputRequiredResult:
    """Asks twice."""
    color = question("Step 2: What is your favorite color?", "color")
    if ctx.request_state == "second":
        return ask(ctx, "second", step2=color) or "done"
    asked = ask(ctx, "first", step1=question("Step 1: What is your name?", "name"))
    return asked or InputRequiredResult(input_requests={"step2": color}, request_state="second")


@server.tool()
def test_input_required_result_capabilities(ctx: Context) -> str | InputRequiredResult:
    """Asks only for what the client can do."""
    can = ctx.client_capabilities
    requests: dict[str, InputRequest] = {}
    if can and can.elicitation:
        requests["user_name"] = NAME
    if can and can.sampling:
        requests["greeting"] = sampling("Generate a greeting")
    return (ask(ctx, None, **requests) if requests else None) or "done"


def model_request() -> Sample:
    return Sample([SamplingMessage(role="user", content=TextContent(text="Hello"))], max_tokens=10)


@server.tool()
def test_missing_capability(answer: Annotated[CreateMessageResult, Resolve(model_request)]) -> str:
    """Needs a client with a model."""
    return str(answer.content)


@server.tool()
async def test_trigger_tool_change(ctx: Context) -> str:
    """Notifies the client that the list of tools changed."""
    await ctx.notify_tools_changed()
    return "done"


@server.tool()
async def test_trigger_prompt_change(ctx: Context) -> str:
    """Notifies the client that the list of prompts changed."""
    await ctx.notify_prompts_changed()
    return "done"


@server.resource("test://static-text", mime_type="text/plain")
def static_text() -> str:
    """Text."""
    return "This is the content of the static text resource."


@server.resource("test://static-binary", mime_type="image/png")
def static_binary() -> bytes:
    """An image."""
    return base64.b64decode(PIXEL)


@server.resource("test://watched-resource", mime_type="text/plain")
def watched_resource() -> str:
    """Text that may change."""
    return "Nothing has happened."


@server.resource("test://template/{id}/data", mime_type="application/json")
def template(id: str) -> str:
    """Data by its id."""
    return json.dumps({"id": id, "templateTest": True, "data": f"Data for ID: {id}"})


@server.prompt()
def test_simple_prompt() -> str:
    """Text."""
    return "This is a simple prompt for testing."


@server.prompt()
def test_prompt_with_arguments(arg1: str, arg2: str) -> str:
    """Text with arguments."""
    return f"Prompt with arguments: arg1='{arg1}', arg2='{arg2}'"


@server.prompt()
def test_prompt_with_embedded_resource(resourceUri: str) -> list[UserMessage]:  # noqa: N803
    """A resource."""
    resource = embedded(resourceUri, "Embedded resource content for testing.")
    return [UserMessage(resource), UserMessage("Please process the embedded resource above.")]


@server.prompt()
def test_prompt_with_image() -> list[UserMessage]:
    """An image."""
    return [UserMessage(image()), UserMessage("Please analyze the image above.")]


@server.prompt()
def test_input_required_result_prompt(ctx: Context) -> str | InputRequiredResult:
    """Asks the user."""
    return ask(ctx, user_context=question("What context should the prompt use?", "context")) or "done"


@server.completion()
async def complete(*_: object) -> Completion:
    return Completion(values=[], total=0, has_more=False)


async def accept(*_: object) -> EmptyResult:
    return EmptyResult()


# `MCPServer` has no API for these requests, which were removed after protocol version 2025-11-25.
for method, params in {
    "logging/setLevel": SetLevelRequestParams,
    "resources/subscribe": SubscribeRequestParams,
    "resources/unsubscribe": UnsubscribeRequestParams,
}.items():
    server._lowlevel_server.add_request_handler(method, params, accept)


def with_tokens(app: ASGIApp, url: str) -> ASGIApp:
    """Adds a token to each request that lacks one, because the suite's client sends none."""
    auth = Auth(url)

    async def with_token(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and b"authorization" not in dict(scope["headers"]):
            token = f"Bearer {await auth.token_async()}".encode()
            scope = {**scope, "headers": [*scope["headers"], (b"authorization", token)]}
        await app(scope, receive, send)

    return with_token


port, *urls = sys.argv[1:]
app: ASGIApp = server.streamable_http_app()
if urls:
    app = with_tokens(protect(app, urls[0], "tools:call"), urls[0])
uvicorn.run(app, port=int(port), log_level="warning")
