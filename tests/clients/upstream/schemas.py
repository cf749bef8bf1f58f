"""Finds the REST endpoints and GraphQL fields in GitHub's published descriptions."""

import json
import os
from pathlib import Path

from tables import Routes, Survey, Table, Tables


def published(name: str) -> Table:
    return dict(json.loads((Path(os.environ["NODE_PATH"]) / "@octokit" / name).read_text()))


def rest(tables: Tables) -> dict[str, bool]:
    in_code = [f"GET {it}" for it in tables.literals("github/rest.rs") if it.startswith("/")]
    return Routes([*tables.routes("github/github.toml"), *in_code]).check(
        f"{method.upper()} {path}"
        for path, methods in published("openapi/generated/api.github.com.json")["paths"].items()
        for method in methods
    )


def type_of(field: Table) -> str:
    kind = field["type"]
    while not kind["name"]:
        kind = kind["ofType"]
    return str(kind["name"])


def graphql(tables: Tables) -> dict[str, bool]:
    """Each root field, each input of a known mutation, and each field that the allowed fields lead to."""
    schema = published("graphql-schema/schema.json")
    types = {it["name"]: it for it in schema.get("data", schema)["__schema"]["types"]}
    table = tables.read("github/graphql/fields.toml")

    def names(*texts: str) -> set[str]:
        return set(" ".join(texts).split())

    confined = names(table["structure"], *table["reads"].values())
    summaries = names(*(it["fields"] for it in table["summaries"]))
    scalars, inputs = names(table["scalars"]), names(table["input-ids"], table["input-values"])
    in_code = tables.literals("github/graphql/mutation.rs")
    mutations = names(*table["mutations"].values()) | in_code
    roots = tables.literals("github/graphql/mod.rs") - {"id"}
    roots |= names(*(it["fields"] for it in table["queries"]))

    found = {f"Query.{it['name']}": it["name"] in roots for it in types["Query"]["fields"]}
    # Any object is a `Node`, but gateways accept only the IDs of those that a repository leads to.
    pending, seen = ["Repository"], {"Node"}
    for mutation in types["Mutation"]["fields"]:
        found[f"Mutation.{mutation['name']}"] = mutation["name"] in mutations
        if mutation["name"] in mutations:
            pending.append(type_of(mutation))
            kind = type_of(mutation["args"][0])
            for member in types[kind]["inputFields"]:
                found[f"{kind}.{member['name']}"] = member["name"] in inputs | in_code
    while pending:
        if (kind := pending.pop()) in seen:
            continue
        seen.add(kind)
        pending += [it["name"] for it in types[kind].get("possibleTypes") or []]
        for field in types[kind].get("fields") or []:
            name, is_scalar = field["name"], types[type_of(field)]["kind"] in ("SCALAR", "ENUM")
            found[f"{kind}.{name}"] = name in confined or name in summaries or is_scalar and name in scalars
            if name in confined:
                pending.append(type_of(field))
    return found


def github(tables: Tables) -> Survey:
    packages = [published(f"{it}/package.json") for it in ("openapi", "graphql-schema")]
    sources = [f"{it['name']} {it['version']}" for it in packages]
    return Survey(sources, {"endpoints": rest(tables), "graphql": graphql(tables)})
