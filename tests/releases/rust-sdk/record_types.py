"""Writes tests/it/released_types.rs: an exhaustive pattern for each public struct and enum of the SDK.

usage: python3 tests/releases/rust-sdk/record_types.py

Run it only for a release. A pattern stops compiling when its type gains or loses a field or a variant,
as a user's struct literal or `match` would. The script relies on the layout that rustfmt gives the sources.
"""

import json
import re
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
# A top-level public item: its attributes, keyword, name and body.
ITEM = re.compile(
    r"^((?:#\[[^\n]*\n(?:[ )][^\n]*\n)*)*)pub (struct|enum|mod) (\w+)[^\n{;]*\{(?:\}|\n(.*?)^\})",
    re.MULTILINE | re.DOTALL,
)
IMPL = re.compile(r"^impl[^\n{]*? (\w+)(?:<[^\n{]*>)? \{\n(.*?)^\}", re.MULTILINE | re.DOTALL)
# A variant: its name, and its tuple fields or named fields.
VARIANT = re.compile(r"^([A-Z]\w*)(?:\((.*?)\)| \{(.*?)\}| = [^\n]*)?,$", re.MULTILINE | re.DOTALL)
# The parts of a type's definition or `impl` block through which a user reaches other types.
SIGNATURE = re.compile(r"pub (?:const |async )*fn [^{]*|pub \w+: .*|type \w+ = .*")


def read_code(file: Path) -> str:
    """Reads a source file without its comments and the first line of each `#[doc(hidden)]` item."""
    return re.sub(
        r"^ *//.*\n|^ *#\[doc\(hidden\)\]\n( *#.*\n)*.*\n", "", file.read_text(), flags=re.MULTILINE
    )


def named_fields(body: str, *rest: str) -> str:
    fields = [f"{name}: _" for name in re.findall(r"((?:r#)?\w+): ", re.sub(r"#\[.*", "", body))]
    return "{ " + ", ".join([*fields, *rest]) + " }"


def tuple_fields(body: str) -> str:
    replaced = 1
    while replaced:
        body, replaced = re.subn(r"<[^<>]*>|\([^()]*\)", "T", body)
    return "(" + ", ".join("_" for field in body.split(",") if field.strip()) + ")"


def patterns(module: str, code: str, names: set[str] | None = None) -> Iterator[str]:
    """Yields a statement for each public type in `code`, or for those in `names`."""
    for attributes, keyword, name, indented in ITEM.findall(code):
        if names is not None and name not in names:
            continue
        path, body = f"{module}::{name}", textwrap.dedent(indented)
        is_extensible = "non_exhaustive" in attributes
        if keyword == "mod":
            yield from patterns(path, body)
        elif keyword == "enum":
            arms = [
                f"T::{variant}"
                + (tuple_fields(unnamed) if unnamed else f" {named_fields(named)}" if named else "")
                for variant, unnamed, named in VARIANT.findall(body)
            ] + ["_"] * is_extensible
            yield f"{{ use {path} as T; let ({' | '.join(arms)}) = any(); }}"
        else:
            public = "\n".join(re.findall(r"^pub \S+: ", body, re.MULTILINE))
            has_private_field = re.search(r"^(pub\(.*?\) )?\w+: ", body, re.MULTILINE)
            if not is_extensible and not has_private_field:
                yield f"let {path} {named_fields(public)} = any();"
            elif public:
                yield f"let {path} {named_fields(public, '..')} = any();"


def sources(crate: str) -> Path:
    return next(ROOT.glob(f"crates/**/{crate}/src"))


def crate_code(crate: str) -> str:
    return "".join(map(read_code, sorted(sources(crate).rglob("*.rs"))))


def exports(crate: str) -> set[str]:
    """The names of the types that a crate's root re-exports and documents."""
    code = read_code(sources(crate) / "lib.rs")
    return type_names(" ".join(re.findall(r"pub use [^;]*", code)))


def type_names(code: str) -> set[str]:
    return set(re.findall(r"(?<!v1::)\b[A-Z]\w*", code))


def reachable(code: str, names: set[str]) -> set[str]:
    """Adds to `names` the types in their public fields, variants and method signatures, recursively."""
    parts = [(keyword, name, body) for _, keyword, name, body in ITEM.findall(code)]
    parts += [("impl", name, body) for name, body in IMPL.findall(code)]
    found = set(names)
    for keyword, name, body in parts:
        if name in names and keyword == "enum":
            for _, unnamed, named in VARIANT.findall(textwrap.dedent(body)):
                found |= type_names(unnamed + named)
        elif name in names:
            found |= type_names(" ".join(SIGNATURE.findall(body)))
    return names if found == names else reachable(code, found)


def generated_messages() -> Path:
    """Builds the Rust code for the `chancery.v1` messages, and returns its path."""
    command = ["cargo", "check", "--workspace", "--bin", "chancery", "--message-format", "json"]
    events = map(json.loads, subprocess.check_output(command, cwd=ROOT).splitlines())
    wire = next(event for event in events if "out_dir" in event and "chancery-wire" in event["package_id"])
    return Path(wire["out_dir"], "released/chancery.v1.rs")


def record(messages: Path) -> None:
    statements = list(patterns("v1", read_code(messages)))
    names = exports("client")
    # Each crate comes before its dependencies, whose types it exposes.
    for crate in ("client", "revocation", "credential"):
        code = crate_code(crate)
        names |= reachable(code, names & exports(crate))
        statements += patterns(f"chancery_{crate}", code, names & exports(crate))
        names -= {name for _, _, name, _ in ITEM.findall(code)} & exports(crate)
    (HERE / "tests/it/released_types.rs").write_text(
        "// Generated by record_types.py at the latest release. Do not edit: an error here means that\n"
        "// a released type changed. See docs/internals/compatibility.md.\n\n"
        "use chancery_client::v1;\nuse crate::any;\n\nfn released_types_keep_their_fields_and_variants() {\n"
        + "".join(f"    {statement}\n" for statement in sorted(statements))
        + "}\n"
    )


if __name__ == "__main__":
    record(generated_messages())
