"""Finds the endpoints, tool types and usage fields in the Python SDKs of the model vendors and Slack."""

import ast
import importlib.metadata
import importlib.util
import re
import typing
from collections.abc import Iterable, Iterator
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, TypeAliasType, get_type_hints

import botocore.session
from pydantic import BaseModel
from pydantic.alias_generators import to_camel
from tables import Routes, Survey, Tables
from typing_extensions import is_typeddict

# A type annotation, a botocore shape, or the value of a literal.
Kind = Any

# The methods with which the SDKs of OpenAI and Anthropic send a request.
SENDERS = {f"_{it}": it.upper() for it in ("get", "post", "put", "patch", "delete")} | {
    "_get_api_list": "GET"
}
# Gemini's SDK gets whole resource names from its caller. This is their form in each module.
RESOURCES = {
    "caches": "cachedContents/{}",
    "documents": "fileSearchStores/{}/documents/{}",
    "file_search_stores": "fileSearchStores/{}",
    "operations": "models/{}/operations/{}",
    "tunings": "tuningJobs/{}",
}


def version(package: str) -> str:
    return f"{package} {importlib.metadata.version(package)}"


def sources(package: str, pattern: str) -> Iterator[tuple[Path, str]]:
    spec = importlib.util.find_spec(package)
    assert spec and spec.origin, f"{package} is not installed"
    for path in Path(spec.origin).parent.glob(pattern):
        yield path, path.read_text()


def strings(node: ast.AST) -> list[str]:
    return [it.value for it in ast.walk(node) if isinstance(it, ast.Constant) and isinstance(it.value, str)]


def resource_endpoints(package: str) -> Iterator[str]:
    for _, text in sources(package, "resources/**/*.py"):
        for call in ast.walk(ast.parse(text)):
            if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.args:
                given = [strings(it.value)[0].upper() for it in call.keywords if is_method(it)]
                if method := SENDERS.get(call.func.attr):
                    paths = [it for it in strings(call.args[0]) if it.startswith("/")]
                    yield from (f"{given[0] if given else method} {it}" for it in paths)
        yield from (f"WEBSOCKET {it}" for it in re.findall(r'rstrip\(b"/"\) \+ b"(/[\w/]+)"', text))


def is_method(keyword: ast.keyword) -> bool:
    return keyword.arg == "method" and isinstance(keyword.value, ast.Constant)


def gemini_endpoints() -> Iterator[str]:
    for file, text in sources("google.genai", "*.py"):
        resource = RESOURCES.get(file.stem, f"{file.stem}/{{}}")
        for function in re.split(r"\n  (?:async )?def ", text):
            method = re.search(r"request(?:_streamed)?\(\s*'(\w+)', path,", function)
            for path in re.findall(r" path = '(.+)'\n", function) if method else []:
                path = path.replace("{models_url}", "models").replace("{model}", "models/{}")
                path = path.replace("{parent}/documents", "{file_search_store_name}/documents")
                path = path.replace("{parent}", "projects/{}/locations/{}")
                path = path.replace("{file_search_store_name}", RESOURCES["file_search_stores"])
                path = re.sub(r"^\{\w+\}", resource, path).replace("{api_version}", "v1beta")
                yield f"{method[1].upper() if method else ''} /{path}"
        yield from (f"WEBSOCKET /ws/{it}" for it in re.findall(r"\b(BidiGenerate\w+)'\n", text))
    for _, text in sources("google.genai", "_gaos/*.py"):
        for verb, path in re.findall(r'method="(\w+)",\s+path="(.+?)"', text):
            yield f"{verb} {path.removeprefix('/{api_version}').replace('{api_version}', 'v1beta')}"


def options(kind: Kind) -> Iterator[Kind]:
    """The alternatives of a type, and the items of its lists and maps."""
    origin: object = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if isinstance(kind, TypeAliasType):
        yield from options(kind.__value__)
    elif getattr(kind, "type_name", None) in ("list", "map"):
        yield from options(kind.member if kind.type_name == "list" else kind.value)
    elif arguments:
        for argument in arguments[:1] if origin is typing.Annotated else arguments:
            yield from options(argument)
    else:
        yield kind


def members(kind: Kind) -> dict[str, Kind]:
    """The fields of a typed dictionary, a pydantic model or a botocore structure, by their names in JSON."""
    if is_typeddict(kind):
        return dict(get_type_hints(kind))
    if isinstance(kind, type) and BaseModel in kind.__mro__[1:] and issubclass(kind, BaseModel):
        kind.model_rebuild()
        return {it.alias or name: it.annotation for name, it in kind.model_fields.items()}
    return dict(getattr(kind, "members", {}))


def walk(roots: Iterable[Kind]) -> Iterator[tuple[str, Kind]]:
    """Every field below the roots, once with each of its alternatives."""
    pending, seen = [it for root in roots for it in options(root)], set()
    while pending:
        kind = pending.pop()
        # botocore makes a new shape at each access.
        key = kind.name if hasattr(kind, "type_name") else kind
        if key not in seen:
            seen.add(key)
            for name, member in members(kind).items():
                for option in options(member):
                    pending.append(option)
                    yield name, option


def tool_types(requests: Iterable[Kind]) -> Iterator[str]:
    for name, kind in walk(requests):
        if name in ("tools", "added_tools"):
            fields = members(kind)
            yield from (it for it in options(fields.get("type")) if isinstance(it, str))
            # At Bedrock, a tool's type is its key.
            if getattr(kind, "is_tagged_union", False):
                yield from fields


def usage_fields(responses: Iterable[Kind]) -> Iterator[str]:
    usages = [kind for name, kind in walk(responses) if name in ("usage", "usageMetadata")]
    for name, kind in walk(usages):
        if kind in (int, float) or getattr(kind, "type_name", "") in ("integer", "long", "float", "double"):
            yield name


def types(package: str, names: str) -> list[Kind]:
    return [resolve_name(f"{package}.{it}") for it in names.split()]


def model_survey(
    tables: Tables, package: str, endpoints: Iterable[str], tools: Iterable[str], responses: list[Kind]
) -> Survey:
    entries = {
        "endpoints": tables.model_routes().check(endpoints),
        "tools": tables.check_tools(tools),
        "usage": tables.check_usage(usage_fields(responses)),
    }
    return Survey([version(package)], entries)


def openai(tables: Tables) -> Survey:
    requests = """
        responses.response_create_params:ResponseCreateParams beta.response_create_params:ResponseCreateParams
        chat.completion_create_params:CompletionCreateParams"""
    responses = """
        responses:Response responses:CompactedResponse beta:BetaResponse chat:ChatCompletion
        completion:Completion create_embedding_response:CreateEmbeddingResponse images_response:ImagesResponse
        audio:Transcription"""
    tools = tool_types(types("openai.types", requests))
    return model_survey(
        tables, "openai", resource_endpoints("openai"), tools, types("openai.types", responses)
    )


def anthropic(tables: Tables) -> Survey:
    requests = "message_create_params:MessageCreateParams beta.message_create_params:MessageCreateParams"
    tools = tool_types(types("anthropic.types", requests))
    responses = types("anthropic.types", "message:Message beta:BetaMessage")
    return model_survey(tables, "anthropic", resource_endpoints("anthropic"), tools, responses)


def gemini(tables: Tables) -> Survey:
    interactions = "google.genai._gaos.types.interactions"
    requests = types(interactions, "createmodelinteraction:CreateModelInteractionParam")
    tools = [*map(to_camel, members(resolve_name("google.genai.types:Tool"))), *tool_types(requests)]
    responses = types(interactions, "interaction:Interaction")
    responses += types("google.genai", "types:GenerateContentResponse")
    return model_survey(tables, "google-genai", gemini_endpoints(), tools, responses)


def bedrock(tables: Tables) -> Survey:
    service = botocore.session.get_session().get_service_model("bedrock-runtime")
    operations = [service.operation_model(it) for it in service.operation_names]
    endpoints = [f"{it.http['method']} {it.http['requestUri']}" for it in operations]
    tools = tool_types(it.input_shape for it in operations)
    return model_survey(tables, "botocore", endpoints, tools, [it.output_shape for it in operations])


def slack(tables: Tables) -> Survey:
    [(_, text)] = sources("slack_sdk", "web/client.py")
    methods = re.findall(r'self\.api_call\(\s*"([\w.]+)"', text)
    endpoints = Routes(tables.routes("slack.toml")).check(f"POST /api/{it}" for it in methods)
    known = {name.removeprefix("POST /api/"): is_known for name, is_known in endpoints.items()}
    return Survey([version("slack_sdk")], {"methods": known})
