"""Validates events against the OCSF schema of the version that each event names."""

from collections.abc import Iterator
from typing import Any

from jsonschema import Draft202012Validator
from ocsf_json_schema import OcsfJsonSchemaEmbedded, get_ocsf_schema

Json = dict[str, Any]


def misnamed(objects: Json, described: Json, value: Json, path: str = "$") -> Iterator[str]:
    """Recursively finds enum captions that do not match their numeric `_id` attribute."""
    for name in described["attributes"].keys() & value.keys():
        attribute, found, at = described["attributes"][name], value[name], f"{path}.{name}"
        beside = value.get(attribute.get("sibling"))
        if beside is not None:
            caption = attribute["enum"][str(found)]["caption"]
            # For the value `Other`, OCSF allows any caption.
            if caption not in (beside, "Other"):
                yield f"{at}: {found} is {caption!r}, not {beside!r}"
        if attribute["type"] == "object_t":
            for each in found if attribute.get("is_array") else [found]:
                yield from misnamed(objects, objects[attribute["object_type"]], each, at)


def problems(event: Json) -> list[str]:
    """An event's schema violations: missing or unknown attributes, and wrong types, enums or captions."""
    dictionary = get_ocsf_schema(event["metadata"]["version"])
    schemas = OcsfJsonSchemaEmbedded(dictionary)
    name = schemas.lookup_class_name_from_uid(event["class_uid"])
    judge = Draft202012Validator(schemas.get_class_schema(name))
    found = [f"{error.json_path}: {error.message}" for error in judge.iter_errors(event)]
    if not found and event["type_uid"] != event["class_uid"] * 100 + event["activity_id"]:
        found.append("$.type_uid: is not that of the class and the activity")
    return found or list(misnamed(dictionary["objects"], dictionary["classes"][name], event))
