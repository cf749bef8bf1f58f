"""Builds whole responses from the SDKs' response types, with random counts that are consistent."""

import json
import struct
import zlib
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache
from pkgutil import resolve_name
from random import Random
from urllib.parse import quote

import botocore.session
import request_types
from harness.models import Json
from pydantic import BaseModel
from request_types import Field, Kind, Value, alternatives

# The counts that the builders below and costs.py account for. A count that an SDK adds fails the test.
COUNTS = """
    accepted_prediction_tokens audio_tokens cache_creation_input_tokens cache_read_input_tokens
    cache_write_tokens cached_image_tokens cached_text_tokens cached_tokens completion_tokens
    ephemeral_1h_input_tokens ephemeral_5m_input_tokens image_tokens input_tokens num_requests output_tokens
    prompt_tokens reasoning_tokens rejected_prediction_tokens text_tokens thinking_tokens total_tokens
    ttl_12h_tokens ttl_30m_tokens web_fetch_requests web_search_requests
    cachedContentTokenCount candidatesTokenCount promptTokenCount thoughtsTokenCount tokenCount
    toolUsePromptTokenCount totalTokenCount
    cacheReadInputTokens cacheWriteInputTokens inputTokens outputTokens totalTokens
"""
NEVER_ZERO = ("input_tokens", "output_tokens", "prompt_tokens", "completion_tokens", "inputTokens")
TEXT = "Hello"


@cache
def members(kind: Kind) -> dict[str, Field]:
    """The fields of a model or a botocore structure, by their names in JSON."""
    if BaseModel not in getattr(kind, "__mro__", ()):
        return request_types.fields(kind)
    kind.model_rebuild()
    return {
        it.alias or key: Field(it.annotation, "", it.is_required()) for key, it in kind.model_fields.items()
    }


def is_number(kind: Kind) -> bool:
    return kind in (int, float) or getattr(kind, "type_name", "") in ("integer", "long", "float", "double")


@dataclass
class Call:
    """A request, and its response. `events` is the same response as a stream."""

    url: str
    request: Json
    response: Json
    events: list[Json | str] = field(default_factory=list)


class Builder:
    """Builds one call. `models` has the names for each API, among which it chooses second models."""

    def __init__(self, random: Random, model: str, models: dict[str, list[str]]) -> None:
        self.random, self.model, self.models = random, model, models
        self.is_streamed = random.random() < 0.5
        self.density = random.choice([0.3, 0.6, 1])
        # The larger counts reach the prices for a long context.
        self.counts = iter(random.sample(range(10, random.choice([5_000, 5_000, 150_000])), 200))

    def maybe(self) -> bool:
        return self.random.random() < self.density

    def fill(self, kind: Kind, key: str = "", *, is_usage: bool = False) -> Value:
        """A value of a type. Outside usage and tiers, it has only what is required."""
        if is_number(kind) and is_usage:
            assert key in COUNTS.split(), f"an SDK has the new count {key}: check how it is billed"
            count = self.random.randint(1, 9) if key.endswith("requests") else next(self.counts)
            return count if key in NEVER_ZERO or self.maybe() else 0
        if not members(kind):
            return request_types.minimal(kind)
        value: Json = {}
        for name, member in members(kind).items():
            inner = is_usage or "usage" in name.lower() or "tier" in name.lower()
            if member.is_required or name in ("usage", "usageMetadata") or inner and self.maybe():
                choices = alternatives(member)
                nesting, choice = self.random.choice(choices) if inner else choices[0]
                if nesting:
                    each = [it for _, it in choices if inner for _ in range(3 if len(choices) == 1 else 1)]
                    value[name] = [self.fill(it, name, is_usage=True) for it in each if self.maybe()]
                else:
                    value[name] = self.fill(choice, name, is_usage=inner)
        return value

    def whole(self, name: str) -> Json:
        return dict(self.fill(resolve_name(name)), model=self.model)

    def request(self, **members: object) -> Json:
        return {"model": self.model, **members} | ({"stream": True} if self.is_streamed else {})

    def chat(self, url: str = "https://api.openai.com/v1/chat/completions") -> Call:
        response = self.whole("openai.types.chat:ChatCompletion")
        usage = response["usage"]
        for side in "prompt", "completion":
            usage[f"{side}_tokens"] += sum(usage.get(f"{side}_tokens_details", {}).values())
        usage["total_tokens"] = usage["prompt_tokens"] + usage["completion_tokens"]
        message, end = {"role": "assistant", "content": TEXT}, {"index": 0, "finish_reason": "stop"}
        response["choices"] = [end | {"message": message}]
        chunk = response | {"object": "chat.completion.chunk", "usage": None}
        events: list[Json | str] = [
            chunk | {"choices": [{"index": 0, "delta": message}]},
            chunk | {"choices": [end | {"delta": {}}]},
            chunk | {"choices": [], "usage": usage},
            "[DONE]",
        ]
        return Call(url, self.request(messages=[]), response, events)

    def openrouter(self) -> Call:
        """OpenAI's format. Its own members are from OpenRouter's guide to usage accounting."""
        call = self.chat("https://openrouter.ai/api/v1/chat/completions")
        if self.random.random() < 0.5:
            cost, upstream = (next(self.counts) / 1e7 for _ in range(2))
            details = {"upstream_inference_cost": upstream}
            call.response["usage"].update(cost=cost, is_byok=self.maybe(), cost_details=details)
        return call

    def responses(self) -> Call:
        response = self.whole("openai.types.responses:Response")
        usage, output = response["usage"], []
        inputs = usage["input_tokens_details"]
        if writes := inputs.get("cache_write_tokens_details"):
            inputs["cache_write_tokens"] = sum(writes.values())
        usage["input_tokens"] += inputs["cached_tokens"] + inputs["cache_write_tokens"]
        usage["output_tokens"] += sum(usage["output_tokens_details"].values())
        usage["total_tokens"] = usage["input_tokens"] + usage["output_tokens"]
        done: Json = {"id": "a", "status": "completed"}
        if tools := response.get("tool_usage"):
            add_up_image(tools["image_gen"])
            drawing = {"type": "image_generation", "model": self.random.choice(self.models["images"])}
            response["tools"] += [drawing, {"type": "web_search"}]
            output.append(done | {"type": "image_generation_call", "result": "YQ=="})
            for action in ["search"] * tools["web_search"]["num_requests"] + ["open_page"]:
                output.append(done | {"type": "web_search_call", "action": {"type": action, "query": "a"}})
        if self.maybe():
            response["tools"].append({"type": "file_search", "vector_store_ids": ["a"]})
            output += [done | {"type": "file_search_call", "queries": ["a"]}] * self.random.randint(1, 3)
        content = [{"type": "output_text", "text": TEXT, "annotations": []}]
        output.append(done | {"type": "message", "role": "assistant", "content": content})
        started = response | {"status": "in_progress", "usage": None, "tool_usage": None}
        response |= {"status": "completed", "output": [it | {"id": f"i{n}"} for n, it in enumerate(output)]}
        events: list[Json | str] = [
            {"type": "response.created", "response": started},
            *(
                {"type": f"response.output_item.{stage}", "output_index": index, "item": item}
                for index, item in enumerate(response["output"])
                for stage in ("added", "done")
            ),
            {"type": "response.completed", "response": response},
        ]
        request = self.request(input="a", tools=response["tools"])
        return Call("https://api.openai.com/v1/responses", request, response, events)

    def images(self) -> Call:
        response = self.whole(f"openai.types:Image{'GenCompletedEvent' if self.is_streamed else 'sResponse'}")
        add_up_image(response["usage"])
        if svg := response.get("svg_usage"):
            svg["model"] = self.random.choice(self.models["responses"])
            svg["output_tokens"] += svg["reasoning_tokens"]
            svg["total_tokens"] = svg["input_tokens"] + svg["output_tokens"]
        url = "https://api.openai.com/v1/images/generations"
        return Call(url, self.request(prompt="a"), response, [response])

    def embeddings(self) -> Call:
        self.is_streamed = False
        response = self.whole("openai.types:CreateEmbeddingResponse")
        response["usage"]["total_tokens"] = response["usage"]["prompt_tokens"]
        return Call("https://api.openai.com/v1/embeddings", self.request(input="a"), response)

    def messages(self, name: str = "anthropic.types:Message", query: str = "") -> Call:
        response = self.whole(name)
        usage = response["usage"]
        runs = usage.get("iterations", [])
        if runs and runs[0]["type"] != "message":
            runs.append(
                self.fill(resolve_name("anthropic.types.beta:BetaMessageIterationUsage"), is_usage=True)
            )
        for run in usage, *runs:
            if "cache_creation" in run:
                run["cache_creation_input_tokens"] = sum(run["cache_creation"].values())
            if "model" in run:
                is_advisor = run["type"] == "advisor_message"
                run["model"] = self.random.choice(self.models["messages"]) if is_advisor else self.model
        if runs:
            # The totals omit compaction and advisors.
            own = [it for it in runs if it["type"] in ("message", "fallback_message")]
            for key in [key for key in runs[0] if key.endswith("_tokens")]:
                usage[key] = sum(it[key] for it in own)
            hourly = sum(it.get("cache_creation", {}).get("ephemeral_1h_input_tokens", 0) for it in own)
            usage["cache_creation"] = {
                "ephemeral_1h_input_tokens": hourly,
                "ephemeral_5m_input_tokens": usage["cache_creation_input_tokens"] - hourly,
            }
        if details := usage.get("output_tokens_details"):
            details["thinking_tokens"] %= usage["output_tokens"] + 1
        if "inference_geo" in usage:
            usage["inference_geo"] = self.random.choice(["global", "global", "not_available", "us"])
        # The result of a batch is not the response to a call.
        if usage.get("service_tier") == "batch":
            usage["service_tier"] = "standard"
        late = members(resolve_name("anthropic.types.beta:BetaMessageDeltaUsage"))
        early = {key: it for key, it in usage.items() if key not in late or key.endswith("input_tokens")}
        events: list[Json | str] = [
            {"type": "message_start", "message": response | {"usage": early | {"output_tokens": 1}}},
            {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
            {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": TEXT}},
            {"type": "content_block_stop", "index": 0},
            {
                "type": "message_delta",
                "delta": {"stop_reason": "end_turn"},
                "usage": {key: usage.get(key) for key in late},
            },
            {"type": "message_stop"},
        ]
        response |= {"content": [{"type": "text", "text": TEXT}], "stop_reason": "end_turn"}
        request = self.request(max_tokens=1000, messages=[])
        return Call(f"https://api.anthropic.com/v1/messages{query}", request, response, events)

    def beta_messages(self) -> Call:
        return self.messages("anthropic.types.beta:BetaMessage", "?beta=true")

    def gemini(self) -> Call:
        response = self.fill(resolve_name("google.genai.types:GenerateContentResponse"))
        usage = response["usageMetadata"]
        cached = distinct(usage.get("cacheTokensDetails", []), "modality", "tokenCount")
        if cached:
            usage["promptTokensDetails"] = [*cached, *usage.get("promptTokensDetails", [])]
        usage["promptTokenCount"] = next(self.counts)
        for total, key in [
            ("cachedContentTokenCount", "cacheTokensDetails"),
            ("promptTokenCount", "promptTokensDetails"),
            ("toolUsePromptTokenCount", "toolUsePromptTokensDetails"),
            ("candidatesTokenCount", "candidatesTokensDetails"),
        ]:
            if key in usage:
                usage[key] = distinct(usage[key], "modality", "tokenCount")
                usage[total] = usage.get(total, 0) + sum(it["tokenCount"] for it in usage[key])
        usage["promptTokenCount"] += usage.get("cachedContentTokenCount", 0)
        parts = "prompt", "toolUsePrompt", "candidates", "thoughts"
        usage["totalTokenCount"] = sum(usage.get(f"{it}TokenCount", 0) for it in parts)
        if "trafficType" in usage and "serviceTier" in usage:
            tier = usage["trafficType"].removeprefix("ON_DEMAND_").lower()
            usage["serviceTier"] = tier if tier in ("flex", "priority") else "standard"
        candidate: Json = {"content": {"role": "model", "parts": [{"text": TEXT}]}}
        response["modelVersion"] = self.model
        first = response | {"candidates": [dict(candidate)], "usageMetadata": {"promptTokenCount": 1}}
        if self.maybe():
            candidate["groundingMetadata"] = {"webSearchQueries": list("abc"[: self.random.randint(1, 3)])}
        response["candidates"] = [candidate | {"finishReason": "STOP"}]
        method = "streamGenerateContent?alt=sse" if self.is_streamed else "generateContent"
        url = f"https://generativelanguage.googleapis.com/v1beta/models/{self.model}:{method}"
        return Call(url, {"contents": []}, response, [first, response])

    def converse(self) -> Call:
        response = self.fill(converse_shape())
        usage = response["usage"]
        if "cacheDetails" in usage:
            usage["cacheDetails"] = distinct(usage["cacheDetails"], "ttl", "inputTokens")
            usage["cacheWriteInputTokens"] = sum(it["inputTokens"] for it in usage["cacheDetails"])
        usage["totalTokens"] = sum(it for key, it in usage.items() if key.endswith("putTokens"))
        events: list[Json | str] = [
            {"messageStart": {"role": "assistant"}},
            {"contentBlockDelta": {"contentBlockIndex": 0, "delta": {"text": TEXT}}},
            {"messageStop": {"stopReason": response["stopReason"]}},
            {"metadata": {key: it for key, it in response.items() if key not in ("output", "stopReason")}},
        ]
        response["output"] = {"message": {"role": "assistant", "content": [{"text": TEXT}]}}
        path = f"{quote(self.model, safe='')}/converse{'-stream' * self.is_streamed}"
        url = f"https://bedrock-runtime.us-east-1.amazonaws.com/model/{path}"
        return Call(url, {"messages": []}, response, events)

    def build(self, api: str) -> Call:
        method: Callable[[], Call] = getattr(self, api)
        call = method()
        call.events = call.events if self.is_streamed else []
        return call


@cache
def converse_shape() -> Kind:
    service = botocore.session.get_session().get_service_model("bedrock-runtime")
    return service.operation_model("Converse").output_shape


def distinct(entries: list[Json], label: str, count: str) -> list[Json]:
    """One entry for each label, with the sum of its counts."""
    sums: dict[str, int] = {}
    for entry in entries:
        if label in entry:
            sums[entry[label]] = sums.get(entry[label], 0) + entry.get(count, 0)
    return [{label: name, count: total} for name, total in sums.items()]


def add_up_image(usage: Json) -> None:
    """Makes an image model's totals include their parts. Without a breakdown, what is cached is text."""
    inputs = usage["input_tokens_details"]
    if cached := usage.get("cached_tokens_details"):
        usage["cached_tokens"] = sum(cached.values())
    images = (cached or {}).get("cached_image_tokens", 0)
    inputs["image_tokens"] += images
    inputs["text_tokens"] += usage.get("cached_tokens", 0) - images + 1
    usage["input_tokens"] = sum(inputs.values())
    if outputs := usage.get("output_tokens_details"):
        outputs["image_tokens"] += 1
        usage["output_tokens"] = sum(outputs.values())
    usage["total_tokens"] = usage["input_tokens"] + usage["output_tokens"]


def aws_frame(event: Value) -> bytes:
    """A message of `application/vnd.amazon.eventstream`."""
    [(name, payload)] = event.items()
    headers = b"".join(
        struct.pack(f">B{len(key)}sBH", len(key), key, 7, len(value)) + value
        for key, value in [(b":message-type", b"event"), (b":event-type", name.encode())]
    )
    rest = headers + json.dumps(payload).encode()
    prelude = struct.pack(">II", len(rest) + 16, len(headers))
    message = prelude + struct.pack(">I", zlib.crc32(prelude)) + rest
    return message + struct.pack(">I", zlib.crc32(message))
