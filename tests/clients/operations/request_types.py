"""Builds a request for each field of the SDKs' types that names a URL, a server or a model, and each tool."""

import ast
import inspect
import itertools
import json
import re
import sys
import typing
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache, partial
from pkgutil import resolve_name
from types import NoneType, UnionType
from typing import Any, TypeAliasType, get_type_hints

import botocore.session
from google.genai import _common, types
from harness.models import Json
from pydantic.alias_generators import to_camel, to_snake
from typing_extensions import is_typeddict

# A type annotation or a botocore shape, and any JSON value.
Kind = Any
Value = Any

MARKER = "marker.test"
# The first pattern that matches a field's name selects its value. Other fields are selected by description.
NAMES = {
    r"(^|_)models?(_?name|_?id)?$|^agent$": "marker-model",
    r"domains?$|host": MARKER,
    r"(connector|tunnel)_id": MARKER,
    r"s3": f"s3://{MARKER}/a",
    r"gcs": f"gs://{MARKER}/a",
    r"ur[li]s?($|_)|server|endpoint|webhook|callback|bucket|address": f"https://{MARKER}/a",
}
DESCRIPTIONS = {
    r"\b(ur[li]s?|endpoints?|hosts?|hostnames?|domains?|buckets?|webhooks?|mcp server)\b|(gs|s3)://": (
        f"https://{MARKER}/a"
    ),
    r"\bmodels? (to use|id|name|that will|used)|\b(id|name) of the (\w+ )?model": "marker-model",
}
TOOL_LISTS = {"tools", "added_tools", "definition", "mcp_servers"}
# Gemini's options for the client, and the output of a batch.
NOT_SENT = {"http_options", "inlined_responses", "inlined_embed_content_responses"}


@dataclass(frozen=True)
class Field:
    kind: Kind
    description: str
    is_required: bool


@dataclass(frozen=True)
class Root:
    """A type of request. `convert` does what the SDK does to send it."""

    name: str
    url: str
    kind: Kind
    base: Json = field(default_factory=dict)
    convert: Callable[[Json], Json] = dict


@dataclass(frozen=True)
class Case:
    """`control` has no such field or tool, or has an allowed model. A tool has no marker."""

    name: str
    url: str
    body: Json
    marker: str
    control: Json


@cache
def docstrings(module: str) -> dict[tuple[str, str], str]:
    """The text below each attribute of a module's classes."""
    return {
        (owner.name, ast.unparse(attribute.target)): str(text.value.value)
        for owner in ast.parse(inspect.getsource(sys.modules[module])).body
        if isinstance(owner, ast.ClassDef)
        for attribute, text in itertools.pairwise(owner.body)
        if isinstance(attribute, ast.AnnAssign) and isinstance(text, ast.Expr)
        if isinstance(text.value, ast.Constant)
    }


@cache
def fields(kind: Kind) -> dict[str, Field]:
    """The fields of a typed dictionary, a Gemini model or a botocore structure."""
    if is_typeddict(kind):
        found: dict[str, Field] = {}
        for base in getattr(kind, "__orig_bases__", ()):
            found |= fields(base)
        for key, hint in get_type_hints(kind, include_extras=True).items():
            wrapper: object = typing.get_origin(hint)
            is_required = wrapper is typing.Required or kind.__total__ and wrapper is not typing.NotRequired
            text = docstrings(kind.__module__).get((kind.__name__, key), "")
            found.setdefault(key, Field(hint, text, is_required))
        return found
    if _common.BaseModel in getattr(kind, "__mro__", ()):
        # At run time, this alias does not say what is in the list.
        hints = {"tools": list[types.Tool]} if "WrapValidator" in str(kind.model_fields.get("tools")) else {}
        return {
            key: Field(hints.get(key, it.annotation), it.description or "", False)
            for key, it in kind.model_fields.items()
            if key not in NOT_SENT
        }
    return {
        key: Field(it, re.sub("<.*?>", "", it.documentation), key in kind.required_members)
        for key, it in getattr(kind, "members", {}).items()
        if "location" not in it.serialization
    }


def options(kind: Kind, nesting: str = "") -> Iterator[tuple[str, Kind]]:
    """Each alternative of a type, with the lists (`[`) and maps (`{`) around it. A literal is its value."""
    origin: object = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    shape = getattr(kind, "type_name", None)
    if isinstance(kind, TypeAliasType):
        yield from options(kind.__value__, nesting)
    elif origin in (typing.Union, UnionType):
        for argument in arguments:
            yield from options(argument, nesting)
    elif origin in (typing.Required, typing.NotRequired, typing.Annotated):
        yield from options(arguments[0], nesting)
    elif origin is typing.Literal:
        yield from ((nesting, it) for it in arguments)
    elif origin in (dict, Mapping) or shape == "map":
        yield from options(kind.value if shape else arguments[1], nesting + "{")
    elif arguments or shape == "list":
        yield from options(kind.member if shape else arguments[0], nesting + "[")
    elif shape == "string":
        yield from ((nesting, it) for it in kind.enum or [str])
    elif hasattr(kind, "__members__"):
        yield from ((nesting, it.value) for it in kind.__members__.values())
    elif isinstance(kind, type) and issubclass(kind, str):
        yield nesting, str
    elif kind is not NoneType:
        assert not isinstance(kind, typing.ForwardRef), f"{kind} is not resolved"
        yield nesting, kind


@cache
def alternatives(member: Field) -> list[tuple[str, Kind]]:
    return list(dict.fromkeys(options(member.kind)))


def nest(nesting: str, value: object) -> object:
    for bracket in reversed(nesting):
        value = [value] if bracket == "[" else {"a": value}
    return value


@cache
def minimal(kind: Kind) -> Value:
    """The smallest value of a type, with its `type`."""
    if isinstance(kind, str | bool):
        return kind
    if not fields(kind):
        name = getattr(kind, "type_name", None) or getattr(kind, "__name__", "")
        return {"str": "a", "blob": "YQ==", "int": 1, "integer": 1, "float": 1, "bool": True}.get(name, {})
    value = {}
    for key, member in fields(kind).items():
        if member.is_required or key == "type" and is_typeddict(kind):
            # An object is preferred to the ID of a stored one.
            nesting, first = max(alternatives(member), key=lambda it: not it[0] and bool(fields(it[1])))
            value[key] = [] if nesting.startswith("[") else nest(nesting, minimal(first))
    return value | ({"model": "small"} if "model" in value else {})


@cache
def marker_for(parent: str, key: str, description: str) -> str:
    name = f"{parent}_{key}" if key == "uri" else key
    name = re.sub("(?<=[a-z])(?=[A-Z])", "_", name).lower()
    matches = [value for pattern, value in NAMES.items() if re.search(pattern, name)]
    text = re.sub(r"\]\(.*?\)|without a data url", "", description.lower())
    matches += [value for pattern, value in DESCRIPTIONS.items() if re.search(pattern, text)]
    return matches[0] if matches else ""


def walk(kind: Kind, parent: str, above: tuple[Kind, ...] = ()) -> Iterator[tuple[str, str, Value, Value]]:
    """The path, marker, value and control of each case in a type. A tag such as `<mcp>` is a `type`."""
    base = minimal(kind)
    tag = f"<{base['type']}>" if "type" in base else ""
    if parent in TOOL_LISTS and tag:
        for _, name in alternatives(fields(kind)["type"]):
            yield f"<{name}>", "", base | {"type": name}, None
        base = base | ({"model": "small"} if "model" in fields(kind) else {})
    for key, member in fields(kind).items():
        marker, choices = marker_for(parent, key, member.description), alternatives(member)
        # Providers add models and connectors sooner than SDKs list them.
        is_open = key in ("model", "connector_id")
        texts = [nesting for nesting, it in choices if it is str or is_open and isinstance(it, str)]
        if parent == "tools" and not tag and not texts and key != "tools":
            yield f".{key}", "", base | {key: nest(choices[0][0], minimal(choices[0][1]))}, None
        for nesting in dict.fromkeys(texts if marker else []):
            control = base if MARKER in marker else base | {key: nest(nesting, "small")}
            yield f"{tag}.{key}", marker, base | {key: nest(nesting, marker)}, control
        for nesting, inner in choices:
            if fields(inner) and inner not in (kind, *above):
                for path, marker, value, control in walk(inner, key, (kind, *above)):
                    without = base if control is None else base | {key: nest(nesting, control)}
                    yield f"{tag}.{key}{path}", marker, base | {key: nest(nesting, value)}, without


def arrange(spell: Callable[[str], str], value: Value) -> Value:
    """Gemini's parameters as a body. The SDK's own converters refuse incomplete and Vertex AI's fields."""
    if not isinstance(value, dict):
        return [arrange(spell, it) for it in value] if isinstance(value, list) else value
    body = dict(value)
    for key, it in body.pop("config", {}).items():
        body |= {"generation_config": {key: it}} if key in types.GenerationConfig.model_fields else {key: it}
    if "src" in body:
        body = {"batch": {"input_config": body["src"]}}
    if "inlined_requests" in body:
        body = {"requests": {"requests": [{"request": it} for it in body["inlined_requests"]]}}
    return {spell(key): arrange(spell, it) for key, it in body.items()}


def embed(spell: Callable[[str], str], value: Json) -> Json:
    return {"requests": [arrange(spell, {"model": "small"} | value)]}


def gemini_roots() -> Iterator[Root]:
    host = "generativelanguage.googleapis.com"
    api, live = f"https://{host}/v1beta", "google.ai.generativelanguage.v1beta.GenerativeService"
    for name, url, kind in [
        ("generate", f"{api}/models/small:generateContent", types._GenerateContentParameters),
        ("count", f"{api}/models/small:countTokens", types._CountTokensParameters),
        ("embed", f"{api}/models/small:batchEmbedContents", types._EmbedContentParametersPrivate),
        ("caches", f"{api}/cachedContents", types._CreateCachedContentParameters),
        ("batches", f"{api}/models/small:batchGenerateContent", types._CreateBatchJobParameters),
        ("live", f"wss://{host}/ws/{live}.BidiGenerateContent", types.LiveClientMessage),
    ]:
        for spell in to_camel, to_snake:
            yield Root(f"gemini {name}", url, kind, {}, partial(embed if name == "embed" else arrange, spell))
    for name, base in ("Model", {"model": "small"}), ("Agent", {"agent": "small"}):
        module = f"google.genai._gaos.types.interactions.create{name.lower()}interaction"
        kind = resolve_name(f"{module}:Create{name}InteractionParam")
        yield Root("gemini interactions", f"{api}/interactions", kind, base)


def roots() -> Iterator[Root]:
    for sdk, name, path, module, kind in map(str.split, TYPED.strip().splitlines()):
        url = f"{'wss' if 'socket' in name else 'https'}://api.{sdk}.com/v1/{path}"
        for _, it in options(resolve_name(f"{sdk}.types.{module}:{kind}")):
            if "stream" not in minimal(it):
                yield Root(f"{sdk} {name}", url, it, {"model": "small"} if "model" in fields(it) else {})
    yield from gemini_roots()
    bedrock = botocore.session.get_session().get_service_model("bedrock-runtime")
    for operation in map(bedrock.operation_model, bedrock.operation_names):
        path = re.sub("{.*?}", "small", operation.http["requestUri"])
        url = f"https://bedrock-runtime.us-east-1.amazonaws.com{path}"
        if "payload" in operation.input_shape.serialization:
            # The body is the model's own request.
            if operation.name == "InvokeModel":
                kind = resolve_name("anthropic.types.beta.message_create_params:MessageCreateParamsBase")
                yield Root("bedrock InvokeModel", url, kind, {}, without_model)
        elif operation.http["method"] == "POST":
            yield Root(f"bedrock {operation.name}", url, operation.input_shape)


def without_model(body: Json) -> Json:
    return {key: it for key, it in body.items() if key != "model"}


TYPED = """
openai responses responses responses.response_create_params ResponseCreateParamsNonStreaming
openai beta responses?beta=true beta.response_create_params ResponseCreateParamsNonStreaming
openai socket responses responses.responses_client_event_param ResponsesClientEventParam
openai beta-socket responses?beta=true beta.beta_responses_client_event_param BetaResponsesClientEventParam
openai compact responses/compact responses.response_compact_params ResponseCompactParams
openai count responses/input_tokens responses.input_token_count_params InputTokenCountParams
openai chat chat/completions chat.completion_create_params CompletionCreateParams
openai completions completions completion_create_params CompletionCreateParams
openai decisions decisions decision_create_params DecisionCreateParams
openai embeddings embeddings embedding_create_params EmbeddingCreateParams
openai images images/generations image_generate_params ImageGenerateParams
openai edits images/edits image_edit_params ImageEditParams
openai speech audio/speech audio.speech_create_params SpeechCreateParams
openai transcriptions audio/transcriptions audio.transcription_create_params TranscriptionCreateParams
openai moderations moderations moderation_create_params ModerationCreateParams
openai conversations conversations conversations.conversation_create_params ConversationCreateParams
openai realtime-socket realtime?model=small realtime.realtime_client_event_param RealtimeClientEventParam
anthropic messages messages message_create_params MessageCreateParams
anthropic beta messages?beta=true beta.message_create_params MessageCreateParams
anthropic count messages/count_tokens?beta=true beta.message_count_tokens_params MessageCountTokensParams
anthropic batches messages/batches?beta=true beta.messages.batch_create_params BatchCreateParams
"""


def cases() -> list[Case]:
    found = {}
    for root in roots():
        for path, marker, value, control in walk(root.kind, ""):
            # The case of a root's own model keeps its marker.
            body = root.convert(value | {k: it for k, it in root.base.items() if value.get(k) != marker})
            control = root.convert(control | root.base)
            if marker in (text := json.dumps(body)):
                found[root.url, text] = Case(
                    f"{root.name} {path.lstrip('.')}", root.url, body, marker, control
                )
    return list(found.values())
