"""An agent's home directory: a project, with telemetry, updates and first-run questions off."""

import json
import os
import subprocess
from pathlib import Path

# Where tests/clients/agents/install.sh installed the agents.
TOOLS = Path(os.environ["TOOLS"])
ENABLED = """AWS_EC2_METADATA_DISABLED CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC DISABLE_AUTOUPDATER
DO_NOT_TRACK GEMINI_CLI_NO_RELAUNCH GEMINI_CLI_TRUST_WORKSPACE
NO_COLOR NO_GCE_CHECK NO_UPDATE_NOTIFIER OPENCODE_DISABLE_AUTOUPDATE
OPENCODE_DISABLE_DEFAULT_PLUGINS OPENCODE_DISABLE_LSP_DOWNLOAD OPENCODE_DISABLE_MODELS_FETCH
OPENCODE_DISABLE_SHARE npm_config_offline"""
DISABLED = """AIDER_ANALYTICS AIDER_CHECK_UPDATE AIDER_SHOW_MODEL_WARNINGS AIDER_SHOW_RELEASE_NOTES
LANGSMITH_TRACING"""
QUIET_ENVIRONMENT = {
    **dict.fromkeys(ENABLED.split(), "true"),
    **dict.fromkeys(DISABLED.split(), "false"),
    "LITELLM_LOCAL_MODEL_COST_MAP": "True",
    "FASTMCP_CHECK_FOR_UPDATES": "off",
    "METADATA_SERVER_DETECTION": "none",
}
QUIET_CODEX = """check_for_update_on_startup = false
analytics.enabled = false
feedback.enabled = false
otel.metrics_exporter = "none"
features.api_key_model_discovery = false
features.apps = false
features.daemon_updates = false
features.in_app_updates = false
features.plugins = false
features.remote_plugin = false
"""
QUIET_GEMINI = {
    "general": {"enableAutoUpdate": False, "enableAutoUpdateNotification": False},
    "privacy": {"usageStatisticsEnabled": False},
    "telemetry": {"enabled": False},
}


def create_project(home: Path, files: dict[str, str]) -> Path:
    """Creates the home directory with these files, and returns a git repository in it."""
    project = home / "project"
    subprocess.run(["git", "init", "--quiet", "--initial-branch=main", project], check=True)
    (home / "node_modules").symlink_to(TOOLS / "vercel/node_modules")
    codex, gemini = "~/.codex/config.toml", "~/.gemini/settings.json"
    trust = f'projects."{project}".trust_level = "trusted"\n'
    files = files | {
        codex: QUIET_CODEX + trust + files.get(codex, ""),
        gemini: json.dumps(QUIET_GEMINI | json.loads(files.get(gemini, "{}"))),
        "~/.config/opencode/opencode.json": '{"enabled_providers": ["openai", "anthropic"]}',
        "~/.aider/caches/model_prices_and_context_window.json": '{"none": {}}',
        "~/.gitconfig": "[user]\nname = agent\nemail = agent@example.com\n",
    }
    for name, text in files.items():
        path = project / name.replace("~", str(home))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return project


def agent_environment(project: Path) -> dict[str, str]:
    return os.environ | QUIET_ENVIRONMENT | {"HOME": str(project.parent)}
