"""Records a release for the compatibility tests, in the directory tests/releases/COMMIT.

usage: "$CARGO_TARGET_DIR/interop/python/bin/python" tests/releases/record.py COMMIT BINARY

BINARY is the `chancery` of COMMIT. `make setup NAME=interop` installs this Python. README.md says what is
in the folder; story.py creates what is in the data, and scenarios.py continues from it.
"""

from __future__ import annotations

import argparse
import io
import re
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import story
from grpc_tools import protoc

RELEASED = Path(__file__).resolve().parent
ROOT = RELEASED.parent.parent
PACKAGES = ("chancery/v1", "chancery/peer/v1")
# Replaces the temporary directory's path in the archived node.toml.
NEUTRAL = "/srv/chancery"

COMMAND = re.compile(r"^  ([a-z][a-z-]*)(?: |$)", re.MULTILINE)
OPTION = re.compile(r"^ +(?:-\w, )?(--[a-z][a-z-]*)", re.MULTILINE)
ARGUMENT = re.compile(r"^  ([<\[][A-Z_]+[>\]](?:\.\.\.)?)", re.MULTILINE)
# Matches reason codes, command kinds, environment variables, metrics and URL paths, but not the
# placeholders for option values in help texts.
WORD = re.compile(
    r'(?<!value_name = )"([A-Z][A-Z0-9]*(?:_[A-Z0-9]+)+|chancery_[a-z0-9_]+'
    r'|/(?:livez|readyz|metrics|(?:v1|oauth|\.well-known)/[a-z][a-z0-9./_{}-]*))"'
)
# Names that match WORD, but belong to the build, the tests or HTTP/2.
FOREIGN = re.compile(r"CARGO_.*|OUT_DIR|BUILD_COMMIT|CHANCERY_TEST_.*|SETTINGS_.*_SIZE|SETTINGS_MAX_.*")


def section(text: str, title: str) -> str:
    """The lines of a help text below a title."""
    _, found, rest = text.partition(f"\n{title}:\n")
    return re.split(r"^\S", rest, maxsplit=1, flags=re.MULTILINE)[0] if found else ""


def commands(binary: Path, words: tuple[str, ...] = ()) -> list[str]:
    """A line for each command, with its options and arguments."""
    answer = subprocess.run([binary, *words, "--help"], check=True, capture_output=True, text=True)
    text = answer.stdout
    options = set(OPTION.findall(text)) - {"--help"}
    if not words:
        options.discard("--version")
    arguments = ARGUMENT.findall(section(text, "Arguments"))
    lines = [f"{' '.join(words) or '(top)'}: {' '.join([*sorted(options), *arguments])}"]
    listed = section(text, "Commands")
    if not words:
        # Before 0.4.0, the top-level help had all commands, under several headings.
        everything = subprocess.run([binary, "commands"], check=False, capture_output=True, text=True)
        listed = everything.stdout or text.partition("\nOptions:\n")[0]
    for command in COMMAND.findall(listed):
        if command != "help":
            lines += commands(binary, (*words, command))
    return lines


def public_identifiers(sources: Path) -> list[str]:
    """The reason codes, metrics, environment variables and URL paths in the non-test sources."""
    crates = sources / "crates"
    found: set[str] = set()
    for file in crates.glob("**/src/**/*.rs"):
        if file.name != "tests.rs" and not {"tests", "fuzz_targets"} & set(file.parts):
            text, _, _ = file.read_text().partition("\n#[cfg(test)]\nmod tests {")
            found.update(WORD.findall(text))
    names = {f"chancery_{file.parent.name.replace('-', '_')}" for file in crates.rglob("Cargo.toml")}
    return sorted(word for word in found - names if not FOREIGN.fullmatch(word))


def write_api(protocol: Path, file: Path) -> None:
    sources = [str(source) for package in PACKAGES for source in sorted((protocol / package).glob("*.proto"))]
    well_known = Path(protoc.__file__).parent / "_proto"
    if protoc.main(["protoc", f"-I{protocol}", f"-I{well_known}", f"--descriptor_set_out={file}", *sources]):
        sys.exit("record: the protocol does not compile")


def without_local_details(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Omits RocksDB's info logs from an archive, and the files' owners."""
    if re.search(r"/LOG(\.old\.\d+)?$", entry.name):
        return None
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


def pack(home: Path, archive: Path) -> None:
    """Archives `home`, and replaces its absolute path with a neutral one."""
    node = home / "cluster/node/node.toml"
    node.write_text(node.read_text().replace(str(home), NEUTRAL))
    with tarfile.open(archive, "w:gz") as packed:
        packed.add(home, ".", filter=without_local_details)
    with tarfile.open(archive) as packed:
        for entry in packed:
            content = packed.extractfile(entry) if entry.isfile() else None
            if content and str(home).encode() in content.read():
                sys.exit(f"record: {entry.name} names the directory in which it was made")


def api_port(archive: Path) -> int:
    """Returns the API port in a release's archived node.toml.

    Each release's fixture has its own range of ports, which starts at this port.
    """
    with tarfile.open(archive) as packed:
        node = packed.extractfile("./cluster/node/node.toml")
        assert node
        (port,) = re.findall(rb'^api_listen = ".*:(\d+)"$', node.read(), re.MULTILINE)
    return int(port)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("commit")
    parser.add_argument("binary", type=Path)
    arguments = parser.parse_args()
    binary = arguments.binary.resolve()
    folder = RELEASED / arguments.commit
    # Each release gets its own ports, because the tests run the nodes of all releases in parallel.
    port = 10 + max(api_port(other) for other in RELEASED.glob("*/data.tar.gz") if other.parent != folder)

    folder.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as sources:
        parts = ["git", "-C", str(ROOT), "archive", arguments.commit, "crates", "proto"]
        archive = subprocess.run(parts, check=True, capture_output=True).stdout
        with tarfile.open(fileobj=io.BytesIO(archive)) as packed:
            packed.extractall(sources, filter="data")
        write_api(Path(sources, "proto"), folder / "api.binpb")
        (folder / "words.txt").write_text("\n".join(public_identifiers(Path(sources))) + "\n")
    (folder / "cli.txt").write_text("\n".join(commands(binary)) + "\n")
    with tempfile.TemporaryDirectory() as home:
        story.play(Path(home), binary, port)
        pack(Path(home), folder / "data.tar.gz")
    for file in sorted(folder.iterdir()):
        print(f"{file.stat().st_size:8} {file.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
