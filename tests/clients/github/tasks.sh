# shellcheck shell=bash

## Install gh, git and Gitea
setup-github() {
    tests/clients/github/install.sh "$TARGET/github"
}

## Test rules on GitHub operations with gh, git and Gitea, including a 1 GiB push: ARGS='-k lfs'
suite-github() {
    need binary setup-github
    PUSH_MIB=1024 in_namespaces github "$@"
    [ $# = 0 ] || return 0
    in_namespaces github test_presets
    in_namespaces github test_approvals
}

## Test every default tool of GitHub's MCP server (needs github-mcp-server on the PATH)
suite-github-mcp() {
    need binary setup-github
    in_namespaces github test_mcp_server
}

## Test the most common GitHub operations
suite-github-quick() {
    need binary setup-github
    in_namespaces github -k test_ids -k gh_reads -k git_pushes -k public_clones -k linked_issues
    in_namespaces github test_presets
    in_namespaces github test_approvals -k gh_merges -k git_pushes
}
