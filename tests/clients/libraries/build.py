"""Builds and runs the conformance suite. With --faults, checks that the suite detects injected bugs."""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path

HERE, TOOLS = Path(__file__).parent, Path(os.environ["TOOLS"])
ROOT = HERE.parents[2]
NAMESPACE = str(ROOT / "tests/harness/scripts/namespace.sh")
LANGUAGES = ["rust", "go", "python", "typescript", "java"]


def build(language: str, root: Path, into: Path) -> None:
    into.mkdir(parents=True, exist_ok=True)
    subprocess.run([HERE / language / "build.sh", root, into], check=True)


def run_suite(programs: Path, arguments: list[str], *, is_quiet: bool = False) -> tuple[int, str]:
    command = [NAMESPACE, "libraries", str(programs), *arguments]
    done = subprocess.run(command, stdout=subprocess.PIPE if is_quiet else None, text=True)
    return done.returncode, done.stdout or ""


def copy_sources(copy: Path) -> None:
    """Syncs the repository's files to `copy`. Skips unchanged files, so that builds stay incremental."""
    listed = subprocess.check_output(["git", "-C", ROOT, "ls-files", "-coz", "--exclude-standard"], text=True)
    names = set(listed.split("\0")) - {""}
    copied = copy.with_suffix(".json")
    for deleted in set(json.loads(copied.read_text()) if copied.exists() else []) - names:
        (copy / deleted).unlink(missing_ok=True)
    copied.write_text(json.dumps(sorted(names)))
    for name in names:
        source, target = ROOT / name, copy / name
        if source.is_file() and not (target.exists() and target.read_bytes() == source.read_bytes()):
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(source.read_bytes())
            target.chmod(source.stat().st_mode)


def is_caught(language: str, fault: dict[str, str]) -> bool:
    copy, programs = TOOLS / "source", TOOLS / "faulty"
    copy_sources(copy)
    text = (copy / fault["file"]).read_text()
    assert text.count(fault["find"]) == 1, f"the text of the fault `{fault['name']}` must occur once"
    (copy / fault["file"]).write_text(text.replace(fault["find"], fault["replace"]))
    build(language, copy, programs)
    selected = ["-k", fault["scenario"]] if "scenario" in fault else []
    _, output = run_suite(programs, [language, "--fail-fast", *selected], is_quiet=True)
    failure = next((line for line in output.splitlines() if line.startswith("FAILED")), None)
    print(f"{language}, {fault['name']}: {failure or 'NOT CAUGHT'}", flush=True)
    return failure is not None


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--faults", action="store_true")
    parser.add_argument("--stops", help="run the reuse drill with this many stops")
    parser.add_argument("--fleet", action="store_true", help="measure the nodes' CPU time for reuse")
    parser.add_argument("-k", action="append", default=[])
    parser.add_argument("languages", nargs="*")
    options = parser.parse_intermixed_args()
    if options.fleet:
        return subprocess.call([NAMESPACE, "reuse", "fleet"])
    if options.stops:
        for language in ("python", "typescript", "java"):
            build(language, ROOT, TOOLS / "programs")
        return subprocess.call([NAMESPACE, "reuse", "stops", TOOLS / "programs", options.stops])
    if options.faults:
        caught = [
            is_caught(language, fault)
            for language in options.languages or LANGUAGES
            for fault in json.loads((HERE / language / "faults.json").read_text())
        ]
        return 0 if all(caught) else 1
    languages = options.languages or [*LANGUAGES, "examples", "entrances"]
    # The examples use every language's package.
    for language in dict.fromkeys([*LANGUAGES, *languages] if "examples" in languages else languages):
        build(language, ROOT, TOOLS / "programs")
    return run_suite(TOOLS / "programs", [*languages, *(f"-k={it}" for it in options.k)])[0]


if __name__ == "__main__":
    sys.exit(main())
