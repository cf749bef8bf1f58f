# shellcheck shell=bash

## Test `chancery run` with real coding agents, on first use and after a restart: ARGS='test_days -k codex'
suite-daily() {
    need binary setup-github setup-all-agents
    tests/harness/scripts/need.sh cc:gcc tmux:tmux
    [ $# != 0 ] ||
        set -- test_days test_settings test_safeguards test_week test_budget test_subscriptions test_refusals test_travel
    in_namespaces daily "$@"
}

## Test `chancery run` with Claude Code only, on first use and after a restart
suite-daily-quick() {
    need binary setup-github setup-agents
    in_namespaces daily test_days -k claude
}
