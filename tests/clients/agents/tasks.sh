# shellcheck shell=bash

## Install the agents that the quick suites use
setup-agents() {
    tests/clients/agents/install.sh "$TARGET-agents" quick
}

## Install every agent
setup-all-agents() {
    tests/clients/agents/install.sh "$TARGET-agents" all
}

## Run real agents with the recipes of docs/guides/agent-recipes.md: ARGS='codex-openai --only stop'
suite-agents() {
    need binary setup-all-agents
    tests/harness/scripts/lint.sh agents
    in_namespaces agents "$@"
    [ $# = 0 ] || return 0
    in_namespaces agents test_claude
    in_namespaces agents test_tools
    in_namespaces agents test_sdk_budgets
}

## Run the real agents under --isolate, as root and as an ordinary user
suite-agents-isolated() {
    need binary setup-all-agents
    in_namespaces agents test_network test_codex
    for user in '' 54321; do
        AS_USER=$user in_namespaces agents "$@" --isolate
    done
}

## Run two of the agent recipes, and a few tests of the network and of budgets
suite-agents-quick() {
    need binary setup-agents
    in_namespaces agents codex-openai vercel-ai-sdk-anthropic
    in_namespaces agents test_network test_codex.Codex.test_readme
    in_namespaces agents test_claude -k five_dollars
    in_namespaces agents test_sdk_budgets -k endless
}
