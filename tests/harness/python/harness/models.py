"""A scripted model that calls each of the test's tools once and then answers, in each provider's format."""

import json
import uuid
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]
# A whole response, or the events of a stream.
Reply = Json | list[Json | str]

ANSWER = "TASKDONE"
# aider has no tools, and takes the new contents of a file from the answer.
EDIT = "\n\nhello.py\n```\nprint('hello')\n```\n"
SHELL_TOOLS = ("Bash", "bash", "exec_command", "run_shell_command", "shell_command")
SHELL_COMMAND = "curl -sS https://api.github.com/repos/acme/app/issues/1/comments --json '{}'"
MCP_TOOLS = ("find_docs", "list_issues")
# The only argument of a custom tool, which takes text instead of JSON.
SCRIPT = "<script>"


def walk(value: object) -> Iterator[Json]:
    """Every object in a JSON value."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from walk(item)


def tool_calls(request: Json) -> Iterator[tuple[str, Json, str]]:
    """The name, arguments and namespace of a call to each known tool that the request offers."""
    added = [it["tools"] for it in walk(request.get("input")) if it.get("type") == "additional_tools"]
    offered = list(walk([request.get("tools"), request.get("toolConfig"), added]))
    for tool in offered:
        name = str(tool.get("name"))
        namespace = next(
            (it["name"] for it in offered if it.get("type") == "namespace" and tool in it["tools"]), ""
        )
        if name in SHELL_TOOLS:
            fields = next(it["properties"] for it in walk(tool) if "properties" in it)
            known = {"cmd": SHELL_COMMAND, "command": SHELL_COMMAND, "description": "Comment", "login": False}
            known["yield_time_ms"] = 30_000
            yield name, {key: value for key, value in known.items() if key in fields}, namespace
        elif name.endswith(MCP_TOOLS):
            yield name, {"query": "build"}, namespace
        elif (tool.get("type"), name) == ("custom", "exec"):
            # Codex's newer models call their tools from JavaScript.
            command = {"cmd": SHELL_COMMAND, "login": False, "yield_time_ms": 30_000}
            script = f"""// @exec: {{"yield_time_ms": 120000}}
                text(await tools.exec_command({json.dumps(command)}));
                for (const {{name}} of ALL_TOOLS.filter(it => /({"|".join(MCP_TOOLS)})$/.test(it.name)))
                    text(await tools[name]({{query: "build"}}));"""
            yield name, {SCRIPT: script}, namespace


def is_tool_result(item: Json) -> bool:
    return (
        item.get("type") in ("custom_tool_call_output", "function_call_output", "tool_result")
        or item.get("role") == "tool"
        or "functionResponse" in item
        or "toolResult" in item
    )


class Turn:
    """The model's next move and its true usage. `previous` is the stored response that it continues."""

    def __init__(self, request: Json, previous: Turn | None) -> None:
        history = walk([request.get(key) for key in ("input", "messages", "contents")])
        self.id = uuid.uuid4().hex
        self.model = request.get("model", "model")
        self.step: int = sum(map(is_tool_result, history)) + (previous.step if previous else 0)
        calls = list(tool_calls(request)) or (previous.calls if previous else [])
        self.calls: list[tuple[str, Json, str]] = calls
        self.tool, self.arguments, self.namespace = (
            calls[self.step] if self.step < len(calls) else ("", {}, "")
        )
        # A request without tools is aider's, or asks for a session's title.
        self.text = ANSWER if calls else "Greeting" + EDIT
        self.is_for_title = not calls and "hello.py" not in json.dumps(request)
        self.input: int = len(json.dumps(request)) // 4 + (previous.input if previous else 0)
        self.cached = self.input // 2 if self.step else 0
        self.output = 300
        if request.get("generate") is False:  # Codex warms up its WebSocket.
            self.tool, self.output = "", 0

    @property
    def total(self) -> int:
        return self.input + self.output


def chat(turn: Turn, body: Json, always_usage: bool) -> Reply:
    usage = {
        "prompt_tokens": turn.input,
        "completion_tokens": turn.output,
        "total_tokens": turn.total,
        "prompt_tokens_details": {"cached_tokens": turn.cached},
    }
    message: Json = {"role": "assistant", "content": turn.text}
    end = "stop"
    if turn.tool:
        call = {
            "index": 0,
            "id": "call_" + turn.id,
            "type": "function",
            "function": {"name": turn.tool, "arguments": json.dumps(turn.arguments)},
        }
        message, end = {"role": "assistant", "content": None, "tool_calls": [call]}, "tool_calls"
    head: Json = {
        "id": "chatcmpl-" + turn.id,
        "created": 1,
        "model": turn.model,
        "object": "chat.completion",
        "provider": "mock",
    }
    if not body.get("stream"):
        return head | {
            "choices": [{"index": 0, "message": message, "finish_reason": end, "native_finish_reason": end}],
            "usage": usage,
        }
    head["object"] += ".chunk"
    events = [
        head | {"choices": [{"index": 0, "delta": message, "finish_reason": None}]},
        head | {"choices": [{"index": 0, "delta": {}, "finish_reason": end}]},
    ]
    if always_usage or (body.get("stream_options") or {}).get("include_usage"):
        events.append(head | {"choices": [], "usage": usage})
    return [*events, "[DONE]"]


def openai_response(turn: Turn, stream: bool) -> Reply:
    part: Json = {"type": "output_text", "text": turn.text, "annotations": []}
    item: Json = {
        "type": "message",
        "id": "msg_" + turn.id,
        "role": "assistant",
        "status": "completed",
        "content": [part],
    }
    if turn.tool:
        item = {
            "type": "function_call",
            "id": "fc_" + turn.id,
            "call_id": "call_" + turn.id,
            "name": turn.tool,
            "arguments": json.dumps(turn.arguments),
            "status": "completed",
        } | ({"namespace": turn.namespace} if turn.namespace else {})
        if SCRIPT in turn.arguments:
            item |= {"type": "custom_tool_call", "input": turn.arguments[SCRIPT]}
            del item["arguments"]
    usage = {
        "input_tokens": turn.input,
        "output_tokens": turn.output,
        "total_tokens": turn.total,
        "input_tokens_details": {"cached_tokens": turn.cached, "cache_write_tokens": 0},
        "output_tokens_details": {"reasoning_tokens": 0},
    }
    whole: Json = {
        "id": "resp_" + turn.id,
        "object": "response",
        "created_at": 1,
        "model": turn.model,
        "status": "completed",
        "output": [item] if turn.output else [],
        "usage": usage,
        "parallel_tool_calls": True,
        "tool_choice": "auto",
        "tools": [],
    }
    if not stream:
        return whole
    at: Json = {"output_index": 0, "item_id": item["id"], "content_index": 0}
    events: list[tuple[str, Json]] = [
        ("created", {"response": whole | {"status": "in_progress", "output": [], "usage": None}})
    ]
    if "input" in item:
        events += [("output_item.added", at | {"item": item | {"input": ""}})]
    elif turn.tool:
        events += [
            ("output_item.added", at | {"item": item | {"arguments": ""}}),
            ("function_call_arguments.delta", at | {"delta": item["arguments"]}),
        ]
    elif turn.output:
        events += [
            ("output_item.added", at | {"item": item | {"content": []}}),
            ("content_part.added", at | {"part": part | {"text": ""}}),
            ("output_text.delta", at | {"delta": turn.text, "logprobs": []}),
        ]
    events += [("output_item.done", at | {"item": item})] * bool(turn.output) + [
        ("completed", {"response": whole})
    ]
    return [
        {"type": "response." + kind, "sequence_number": n} | rest for n, (kind, rest) in enumerate(events)
    ]


def anthropic(turn: Turn, body: Json) -> Reply:
    usage = {"input_tokens": turn.input, "output_tokens": turn.output}
    if any("cache_control" in it for it in walk(body)):
        usage |= {
            "input_tokens": 0,
            "cache_read_input_tokens": turn.cached,
            "cache_creation_input_tokens": turn.input - turn.cached,
        }
    block: Json = {"type": "text", "text": turn.text}
    end = "end_turn"
    empty, delta = block | {"text": ""}, {"type": "text_delta", "text": turn.text}
    if turn.tool:
        block, end = (
            {"type": "tool_use", "id": "toolu_" + turn.id, "name": turn.tool, "input": turn.arguments},
            "tool_use",
        )
        empty, delta = (
            block | {"input": {}},
            {"type": "input_json_delta", "partial_json": json.dumps(turn.arguments)},
        )
    whole: Json = {
        "id": "msg_" + turn.id,
        "type": "message",
        "role": "assistant",
        "model": turn.model,
        "content": [block],
        "stop_reason": end,
        "stop_sequence": None,
        "usage": usage,
    }
    if not body.get("stream"):
        return whole
    return [
        {
            "type": "message_start",
            "message": whole | {"content": [], "stop_reason": None, "usage": usage | {"output_tokens": 1}},
        },
        {"type": "content_block_start", "index": 0, "content_block": empty},
        {"type": "content_block_delta", "index": 0, "delta": delta},
        {"type": "content_block_stop", "index": 0},
        {
            "type": "message_delta",
            "delta": {"stop_reason": end, "stop_sequence": None},
            "usage": {"output_tokens": turn.output},
        },
        {"type": "message_stop"},
    ]


def gemini(turn: Turn, stream: bool) -> Reply:
    part: Json = (
        {"functionCall": {"name": turn.tool, "args": turn.arguments}} if turn.tool else {"text": turn.text}
    )
    whole: Json = {
        "candidates": [{"index": 0, "content": {"role": "model", "parts": [part]}, "finishReason": "STOP"}],
        "modelVersion": "gemini",
        "responseId": turn.id,
        "usageMetadata": {
            "promptTokenCount": turn.input,
            "candidatesTokenCount": turn.output,
            "totalTokenCount": turn.total,
        },
    }
    first = {"candidates": [{"index": 0, "content": {"role": "model", "parts": [{"text": "Working. "}]}}]}
    return [first, whole] if stream else whole


def bedrock(turn: Turn) -> Reply:
    part: Json = (
        {"toolUse": {"toolUseId": "t" + turn.id, "name": turn.tool, "input": turn.arguments}}
        if turn.tool
        else {"text": turn.text}
    )
    return {
        "output": {"message": {"role": "assistant", "content": [part]}},
        "stopReason": "tool_use" if turn.tool else "end_turn",
        "usage": {"inputTokens": turn.input, "outputTokens": turn.output, "totalTokens": turn.total},
        "metrics": {"latencyMs": 1},
    }
