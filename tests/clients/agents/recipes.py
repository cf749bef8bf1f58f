"""Reads the recipes for `agent run` from the manual.

Each `chancery agent run` is a recipe, with the grant above it. Shell blocks without one are common set-up.
Any other block is a file for the recipes of its section, and the line that introduces it ends in its path.
"""

import re
from dataclasses import dataclass
from pathlib import Path

PAGE = Path(__file__).parents[3] / "docs/guides/agent-recipes.md"
BLOCK = re.compile(r"(?:`(\S+)`:\n\n)?<!-- [^\n]* -->\n```(\w+)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
AGENT = "coder"


@dataclass(frozen=True)
class Recipe:
    program: str
    connection: str
    files: dict[str, str]
    grant: str
    command: str

    @property
    def is_interactive(self) -> bool:
        return self.command.endswith("# interactive")

    @property
    def name(self) -> str:
        return f"{self.program}-{'interactive' if self.is_interactive else self.connection}"


def read_page() -> tuple[list[str], list[Recipe]]:
    """The common commands, and the recipes."""
    common, recipes = [], []
    for section in PAGE.read_text().split("\n## ")[1:]:
        program = section.partition("\n")[0].removesuffix(" under `agent run`").lower().replace(" ", "-")
        blocks = BLOCK.findall(section)
        files = {path: text for path, language, text in blocks if language != "sh"}
        for text in (text for _, language, text in blocks if language == "sh"):
            lines = text.replace("\\\n", "").splitlines()
            if "agent run" not in text:
                common += lines
                continue
            for line in filter(None, lines):
                if line.startswith("chancery allow"):
                    grant = line
                else:
                    connection = re.findall(r"connection:(\S+)", grant)[0]
                    recipes.append(Recipe(program, connection, files, grant, line))
    return common, recipes
