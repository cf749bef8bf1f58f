# shellcheck shell=bash

## Check that budgets are charged what a real llama.cpp server reports (downloads a 270 MB model)
suite-llama() {
    need binary
    tests/clients/llama/install.sh "$TARGET-llama"
    tests/harness/scripts/lint.sh llama
    in_namespaces llama
}
