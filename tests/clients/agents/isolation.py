"""Adapts a recipe to `agent run --isolate`."""

import dataclasses
import re
import shlex
from pathlib import Path

from harness import mcp_server
from harness.home import QUIET_ENVIRONMENT, TOOLS
from harness.processes import run
from recipes import Recipe

# Each way in which a recipe passes the run's variables to a stdio MCP server, and its replacement.
KEY_ONLY = {
    r"env_vars = .*": 'env_vars = ["GITHUB_TOKEN"]',
    r', "HTTPS_PROXY": [^}]*': "",
    r"dict\(os.environ\)": '{"GITHUB_TOKEN": os.environ["GITHUB_TOKEN"]}',
    r"\(process.env\)": "({ GITHUB_TOKEN: process.env.GITHUB_TOKEN })",
}


def isolated(recipe: Recipe) -> Recipe:
    """The recipe with --isolate, and without the workarounds that isolation makes unnecessary."""
    files = recipe.files
    for pattern, replacement in KEY_ONLY.items():
        files = {path: re.sub(pattern, replacement, text) for path, text in files.items()}
    variables = re.findall(r"(\w+)=", recipe.command.partition("chancery")[0])
    options = " ".join(["--isolate", *(f"--allow-env {name}" for name in variables)])
    command = recipe.command.replace(" -- ", f" {options} -- ", 1).replace(" --no-daemon", "")
    return dataclasses.replace(recipe, files=files, command=command)


def prepare_home(agent: str, project: Path) -> None:
    """Copies the project's home directory to the agent's own, and saves the options that the tests need."""
    variables = [*QUIET_ENVIRONMENT, "NODE_COMPILE_CACHE", "PYTHONPYCACHEPREFIX"]
    options = [f"--allow-env={name}" for name in variables]
    options += [f"--allow-read={path}" for path in (TOOLS, Path(mcp_server.__file__).parent)]
    run(
        f"cd {project} && export HOME={project.parent} && "
        "tar -C ~ -c .aider .codex .config/opencode .gemini .gitconfig node_modules | "
        f"chancery agent run {agent} --isolate --save-isolation {shlex.join(options)} -- tar -C ~ -x"
    )
