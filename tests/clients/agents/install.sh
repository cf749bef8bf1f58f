#!/bin/sh
# Installs the agents of `make agents`, in fixed versions: install.sh DIR quick|all
set -eu
which=${2:?usage: install.sh DIR quick|all}
set -- "$1"
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl git:git ip:iproute2 openssl:openssl

# part NAME conda|npm|pip PACKAGE…: installs the packages into $into/NAME, unless it has exactly those.
part() {
    directory=$into/$1 installer=$2
    shift 2
    [ "$(cat "$directory/installed" 2>/dev/null)" != "$*" ] || return 0
    echo "agents: installing $*"
    rm -rf "$directory"
    case $installer in
    conda) micromamba create --yes --quiet --prefix "$directory" --channel conda-forge "$@" ;;
    npm) PATH=$into/conda/bin:$PATH npm install --prefix "$directory" --loglevel error --ignore-scripts --no-audit --no-fund "$@" ;;
    pip) "$tests/harness/scripts/venv.sh" "$directory" "$@" ;;
    esac
    echo "$*" >"$directory/installed"
}

clients=$tests/clients/oauth
part python-linters pip "$(grep ^mypy= "$clients/python/linters.txt")" "$(grep ^ruff= "$clients/python/linters.txt")"
# Without micromamba, run.sh reports a skip.
command -v micromamba >/dev/null 2>&1 || exit 0

part conda conda nodejs=24.16.0 ripgrep=15.2.0
part codex npm @openai/codex@0.177.3
part vercel npm ai@7.1.5 @ai-sdk/anthropic@4.0.119 @ai-sdk/mcp@2.0.108 @ai-sdk/openai@4.0.133 zod@4.6.7
[ "$which" = all ] || exit 0

linters=$("$into/conda/bin/node" -p 'Object.entries(require(process.argv[1]).devDependencies).map(it => it.join("@")).join(" ")' \
    "$clients/javascript/package.json")
# shellcheck disable=SC2086
part javascript-linters npm $linters
part gemini npm @google/gemini-cli@0.72.0
opencode=opencode-linux-$("$into/conda/bin/node" -p process.arch)
part opencode npm "$opencode@1.19.5"
ln -sfn "node_modules/$opencode/bin" "$into/opencode/bin"
# aider needs Python 3.10 to 3.12, and older libraries than the frameworks.
part aider pip aider-chat==0.86.2
part python pip anthropic==2.25.0 'langchain[mcp]==1.7.1' langchain-anthropic==1.9.3 langchain-openai==1.8.11 \
    langgraph==1.3.6 mcp==2.4.1 openai==3.76.1 openai-agents==0.30.0 'pydantic-ai-slim[bedrock,mcp,openai]==2.84.0'
