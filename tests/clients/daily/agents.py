"""How a user starts each program, and what it shows."""

import re
from dataclasses import dataclass
from pathlib import Path

PAGE = Path(__file__).parents[3] / "docs/guides/agent-recipes.md"
ENTER, PAGE_DOWN = "\r", "\x1b[6~"


@dataclass(frozen=True)
class Agent:
    key_variable: str
    # The arguments with which it does one task without questions, and exits.
    task: str
    # What it shows when it waits for a task.
    prompt: str = ""
    # What it asks in a new project, also without Chancery, and the user's keys.
    questions: tuple[tuple[str, str], ...] = ()


AGENTS = {
    "claude": Agent(
        "ANTHROPIC_API_KEY",
        "--print Work --allowedTools Bash",
        "shift+tab to cycle",
        (("Trust this folder?", PAGE_DOWN + ENTER),),
    ),
    "codex": Agent(
        "OPENAI_API_KEY",
        "exec --sandbox danger-full-access Work",
        "default · ",
        (("Trust and continue", ENTER),),
    ),
    "gemini": Agent(
        "GEMINI_API_KEY",
        "--skip-trust --yolo --prompt Work",
        "Type your message",
        (("Trust folder", ENTER), ("restarting", "")),
    ),
    "opencode": Agent("ANTHROPIC_API_KEY", "run Work", "Ask anything"),
    "aider": Agent(
        "ANTHROPIC_API_KEY", "--yes-always --message Work", "Repo-map:", (("Add .aider*", ENTER),)
    ),
    "qwen": Agent("OPENAI_API_KEY", "--yolo Work"),
    "mini": Agent(
        "ANTHROPIC_API_KEY", "--model anthropic/claude-sonnet-4-5 --yolo --exit-immediately --task Work"
    ),
    "smolagent": Agent(
        "OPENAI_API_KEY",
        "Work --model-type OpenAIModel --api-base https://api.openai.com/v1 --model-id gpt-5 --tools",
    ),
}


def own_recipes(program: str) -> dict[str, str]:
    """The file that the manual has the user write for a program without a built-in recipe."""
    block = rf"`~/(\S+/{program}\.toml)`:\n\n<!-- [^\n]* -->\n```toml\n(.*?)```"
    return dict(re.findall(block, PAGE.read_text(), re.DOTALL))
