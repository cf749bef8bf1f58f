#!/bin/sh
# Installs the agents of `make suite NAME=agents`, in fixed versions: install.sh DIR quick|all
set -eu
which=${2:?usage: install.sh DIR quick|all}
set -- "$1"
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/harness/scripts/suite.sh
. "$here/../../harness/scripts/suite.sh"
need curl:curl git:git ip:iproute2 openssl:openssl

# part NAME npm|pip PACKAGE…: installs the packages into $into/NAME.
part() {
    name=$1 installer=$2
    shift 2
    PATH=$into/conda/bin:$PATH "$install" "$installer" "$into/$name" "$@"
}

install_conda nodejs=24.16.0 ripgrep=15.2.0
[ -d "$into/conda" ] || exit 0
part codex npm @openai/codex@0.177.3
part vercel npm ai@7.1.5 @ai-sdk/anthropic@4.0.119 @ai-sdk/mcp@2.0.108 @ai-sdk/openai@4.0.133 zod@4.6.7
arch=$("$into/conda/bin/node" -p process.arch)
part claude npm "@anthropic-ai/claude-code-linux-$arch@2.1.358"
ln -sfn "node_modules/@anthropic-ai/claude-code-linux-$arch" "$into/claude/bin"
part sdks pip anthropic==2.25.0 openai==3.80.0 websockets==17.4
# The distribution's Python uses the system's CA bundle. Other builds, such as Conda's, have their own.
"$tests/harness/scripts/need.sh" /usr/bin/python3:python3
PATH=/usr/bin:$PATH "$install" pip "$into/aiohttp" aiohttp==3.14.5
[ "$which" = all ] || exit 0

part gemini npm @google/gemini-cli@0.72.0
opencode=opencode-linux-$arch
part opencode npm "$opencode@1.19.5"
ln -sfn "node_modules/$opencode/bin" "$into/opencode/bin"
part qwen npm @qwen-code/qwen-code@0.24.4
part mini pip litellm==1.115.1 mini-swe-agent==2.4.6 smolagents==1.26.0
# aider needs Python 3.10 to 3.12, and older libraries than the frameworks.
"$install" conda "$into/python-3.12" python=3.12
PATH=$into/python-3.12/bin:$PATH "$install" pip "$into/aider" aider-chat==0.86.2
part python pip anthropic==2.25.0 'langchain[mcp]==1.7.1' langchain-anthropic==1.9.3 langchain-openai==1.8.11 \
    langgraph==1.3.6 mcp==2.4.1 openai==3.80.0 openai-agents==0.30.0 'pydantic-ai-slim[bedrock,mcp,openai]==2.84.0'
