# shellcheck shell=bash

## Test the run summary, the console and `review --propose` with Codex, gh and git: ARGS='-k proposal'; PICTURES=docs regenerates three screenshots
suite-story() {
    need binary setup-github setup-agents setup-console
    in_namespaces story "$@"
}
