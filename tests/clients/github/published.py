"""Builds every write in GitHub's GraphQL schema and OpenAPI description, and example responses."""

import json
import os
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

PACKAGES = Path(os.environ["NODE_PATH"]) / "@octokit"
API = "https://api.github.com"
# The method, the URL and the JSON body.
Request = tuple[str, str, Any]


def graphql(query: str, **variables: object) -> Request:
    return "POST", f"{API}/graphql", {"query": query, "variables": variables}


def mutations(repo: str) -> Iterator[Request]:
    """Each has its required input, with IDs of objects in acme/`repo`, and names the branch main."""
    schema = json.loads((PACKAGES / "graphql-schema/schema.json").read_text())
    types = {it["name"]: it for it in schema.get("data", schema)["__schema"]["types"]}

    def example(of: dict[str, Any]) -> object:
        if of["kind"] == "NON_NULL":
            return example(of["ofType"])
        if of["kind"] == "LIST":
            return [example(of["ofType"])]
        if of["kind"] == "ENUM":
            return types[of["name"]]["enumValues"][0]["name"]
        if of["kind"] == "INPUT_OBJECT":
            fields = types[of["name"]]["inputFields"]
            needed = [
                it
                for it in fields
                if it["type"]["kind"] == "NON_NULL" or it["name"] in ("id", "pullRequestId")
            ]
            return {it["name"]: example(it["type"]) for it in needed}
        return {"ID": f"Ref_{repo}_main", "Int": 1, "Float": 1, "Boolean": True}.get(
            of["name"], "refs/heads/main"
        )

    for field in types["Mutation"]["fields"]:
        of = field["args"][0]["type"]["ofType"]
        query = f"mutation($input: {of['name']}!) {{ {field['name']}(input: $input) {{ __typename }} }}"
        yield graphql(query, input=example(of))


@cache
def description() -> dict[str, Any]:
    return dict(json.loads((PACKAGES / "openapi/generated/api.github.com.json").read_text()))


def example(method: str, path: str) -> tuple[Any, int]:
    """The body and status of the first successful response that GitHub documents for a request."""

    def resolve(value: dict[str, Any]) -> dict[str, Any]:
        if "$ref" not in value:
            return value
        kind, name = value["$ref"].split("/")[2:]
        return dict(description()["components"][kind][name])

    paths = description()["paths"]
    for template in sorted(paths, key=lambda it: it.count("{") - it.count("/")):
        pattern = re.sub(r"\{.+?\}", "[^/]+", re.sub(r"\{(ref|path|tree_sha)\}", ".+", template))
        if re.fullmatch(pattern, path) and method.lower() in paths[template]:
            status, response = min(paths[template][method.lower()]["responses"].items())
            content = resolve(response).get("content", {}).get("application/json", {})
            return next((resolve(it)["value"] for it in content.get("examples", {}).values()), {}), int(
                status
            )
    return {"message": "Not Found"}, 404


def rest(repo: str, methods: tuple[str, ...] = ("post", "put", "patch", "delete")) -> Iterator[Request]:
    values = {"owner": "acme", "org": "acme", "repo": repo, "branch": "main", "ref": "heads/main"}
    body = {"branch": "main", "base": "main", "head": "topic", "ref": "refs/heads/main"}
    for template, operations in description()["paths"].items():
        path = re.sub(r"\{(.+?)\}", lambda match: values.get(match[1], "1"), template)
        for method in methods:
            if method in operations:
                server = operations[method].get("servers", [{"url": API}])[0]["url"]
                yield method.upper(), server + path, None if method == "get" else body
