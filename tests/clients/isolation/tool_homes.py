"""Test home directories with version managers and package settings, based on public dotfiles.

mise, Conda, uv, npm and pip are the real programs. asdf, nvm and SDKMAN are not in any package registry, so
short scripts imitate them and read the same files. The toolchains are stubs that only print their versions.
"""

from dataclasses import dataclass

CREDENTIAL = "made-up-credential"
PATH_TOKEN = "x7Kq2Lm9Zr4Tb8Wd"

PRELUDE = f"""
secret={CREDENTIAL} token={PATH_TOKEN}
put() {{ mkdir -p "$(dirname "$1")"; file=$1; shift; printf '%s\\n' "$@" >"$file"; }}
program() {{ put "$1" '#!/bin/sh' "${{@:2}}"; chmod +x "$1"; }}
toolchain() {{
    program "$1/bin/$2" "[ \\"\\$1\\" != --version ] || exec echo $2 $3" "exec /usr/bin/$2 \\"\\$@\\""
}}
link() {{ mkdir -p "$(dirname "$2")"; ln -s "$1" "$2"; }}
"""


@dataclass
class Home:
    # Shell scripts: `profile` runs when the user's shell starts, and `files` creates the home directory's
    # files.
    profile: str
    files: str
    # Maps each test command to text that its output must contain.
    probes: dict[str, str]
    # Phrases that `chancery run` must print in its plan, the summary of what the sandbox will allow.
    planned: tuple[str, ...]


MISE_WITH_SHIMS = Home(
    "export PATH=~/.local/share/mise/shims:~/.local/bin:$PATH MISE_OFFLINE=1",
    """
    link "$MANAGERS/bin/mise" ~/.local/bin/mise
    for version in 20.1.0 22.1.0; do toolchain ~/.local/share/mise/installs/node/$version node $version; done
    for version in 1.24.0 1.25.0; do toolchain ~/.local/share/mise/installs/go/$version go $version; done
    put ~/.config/mise/config.toml '[tools]' 'node = "20.1.0"' 'go = "1.24.0"' '[env]' "DEPLOY = '$secret'"
    put ~/.config/mise/github_tokens.toml "token = '$secret'"
    put mise.toml '[tools]' 'go = "1.25.0"' '[env]' 'STAGE = "test"'
    mise trust; mise reshim
    put ~/dotfiles/npmrc registry=https://npm.acme.test/ "  //npm.acme.test/:_authToken=$secret" \
        '//other.test/:_authToken=${UNSET}' "# old: $secret" ignore-scripts=true
    link dotfiles/npmrc ~/.npmrc
    """,
    {
        "node --version": "node 20.1.0",
        "go --version": "go 1.25.0",
        "bash -lc 'node --version'": "node 20.1.0",
        "npm config get registry ignore-scripts": "registry=https://npm.acme.test/\nignore-scripts=true",
    },
    ("~/.local/share/mise", "npm.acme.test", "without env.DEPLOY", "~/.npmrc is copied without credentials"),
)

MOVED_BY_XDG = Home(
    """
    export XDG_CONFIG_HOME=~/xdg/config XDG_DATA_HOME=~/xdg/data MISE_OFFLINE=1 UV_PYTHON_DOWNLOADS=never
    export npm_config_userconfig=~/xdg/config/npm/npmrc PATH=~/xdg/data/mise/shims:~/.local/bin:$PATH
    """,
    """
    mkdir -p ~/xdg/config; mv ~/.config/chancery ~/xdg/config
    link "$MANAGERS/bin/mise" ~/.local/bin/mise; link "$MANAGERS/../python/bin/uv" ~/.local/bin/uv
    toolchain ~/xdg/data/mise/installs/node/22.1.0 node 22.1.0
    put ~/xdg/config/mise/conf.d/node.toml '[tools]' 'node = "22"'
    mise reshim
    put ~/xdg/config/npm/npmrc @acme:registry=https://npm.acme.test:8443/ "_password=$secret"
    put ~/xdg/config/pip/pip.conf '[global]' 'extra-index-url =' \
        "  https://ada:$secret@pypi.acme.test/simple" \
        "  https://files.acme.test/$token/simple" '[install]' 'require-virtualenv = true'
    put ~/xdg/config/uv/uv.toml 'exclude-newer = "2025-01-01T00:00:00Z"' '[[index]]' \
        "url = 'https://ada:$secret@uv.acme.test/simple'" 'default = true'
    put ~/xdg/data/uv/credentials/credentials.toml "password = '$secret'"
    python=$(/usr/bin/python3 -c 'import platform; print(platform.python_version())')
    prefix=~/xdg/data/uv/python/cpython-$python-linux-$(uname -m)-gnu
    mkdir -p $prefix/bin; cp /usr/bin/python3 $prefix/bin/python${python%.*}
    link python${python%.*} $prefix/bin/python3; link python3 $prefix/bin/python
    link /usr/lib/python${python%.*} $prefix/lib/python${python%.*}
    put ~/xdg/config/uv/.python-version $python
    """,
    {
        "node --version": "node 22.1.0",
        "npm config get @acme:registry": "https://npm.acme.test:8443/",
        "pip3 config list | grep -Eo '[a-z]*.acme.test|install'": "pypi.acme.test\nfiles.acme.test\ninstall",
        "uv python pin --global": "3.",
        "uv python find --managed-python": "xdg/data/uv/python/cpython-3",
        "uv pip compile --show-settings - | grep -Eo 'uv.acme|2025-01-01' | sort -u": "2025-01-01\nuv.acme",
    },
    ("~/xdg/data/mise", "~/xdg/data/uv/python", "npm.acme.test:8443", "files.acme.test", "uv.acme.test"),
)

ASDF = Home(
    "export PATH=~/.asdf/shims:~/.asdf/bin:$PATH ASDF_RUBY_VERSION=3.3.0",
    """
    program ~/.asdf/bin/asdf '[ "$1" != --version ] || exec cat ~/.asdf/version.txt' \
        'version=$(printenv "ASDF_$(echo "$2" | tr a-z A-Z)_VERSION")' \
        'legacy=$(grep -qs "^legacy_version_file = yes" ~/.asdfrc && cat ".$2-version" 2>&-)' \
        'version=${version:-$legacy}' \
        '[ -n "$version" ] || version=$(sed -n "s/^$2 //p" ~/.tool-versions)' \
        'name=$2; shift 2; exec ~/.asdf/installs/$name/$version/bin/$name "$@"'
    put ~/.asdf/version.txt v0.15.0
    for tool in node:20.1.0 node:22.1.0 ruby:3.2.0 ruby:3.3.0 go:1.25.0; do
        name=${tool%:*}
        toolchain ~/.asdf/installs/$name/${tool#*:} $name ${tool#*:}
        program ~/.asdf/shims/$name "exec $HOME/.asdf/bin/asdf exec $name \\"\\$@\\""
        put ~/.asdf/plugins/$name/.git/config '[remote "origin"]' "url = https://$secret@git.acme.test/$name"
    done
    put ~/.tool-versions 'node 20.1.0' 'ruby 3.2.0' 'go 1.25.0' '1password 2.30.0'
    put ~/.asdfrc 'legacy_version_file = yes' "pre_asdf_install = login $secret"
    put .node-version 22.1.0
    put ~/.gemrc ---  ':sources:' "- https://$secret@gems.acme.test/" 'gem: --no-document'
    put ~/.bundle/config --- "BUNDLE_GEMS__ACME__TEST: \\"ada:$secret\\"" 'BUNDLE_FROZEN: "true"'
    """,
    {
        "asdf --version": "v0.15.0",
        "node --version": "node 22.1.0",
        "ruby --version": "ruby 3.3.0",
        "go --version": "go 1.25.0",
        "cat ~/.tool-versions": "1password",
        "grep -Eo '^:sources:|gems.acme' ~/.gemrc; grep FROZEN ~/.bundle/config": "gems.acme\nBUNDLE",
    },
    ("~/.asdf", "gems.acme.test", "without pre_asdf_install"),
)

NVM_AND_SDKMAN = Home(
    """
    export NVM_DIR=~/.nvm SDKMAN_DIR=~/.sdkman JAVA_HOME=~/.sdkman/candidates/java/current
    export PATH=~/.nvm/versions/node/v22.1.0/bin:$JAVA_HOME/bin:~/.sdkman/candidates/maven/current/bin:$PATH
    """,
    """
    put ~/.nvm/nvm.sh 'PATH=$NVM_DIR/versions/node/$(cat "$NVM_DIR/alias/default")/bin:$PATH'
    put ~/.nvm/alias/default v20.1.0
    for version in 20.1.0 22.1.0; do
        toolchain ~/.nvm/versions/node/v$version node $version
        put ~/.nvm/versions/node/v$version/etc/npmrc "//npm.acme.test/:_authToken=$secret"
    done
    mkdir ~/.sdkman; cd ~/.sdkman
    toolchain candidates/java/21.0.2-tem java 21.0.2; link 21.0.2-tem candidates/java/current
    program candidates/maven/3.9.9/bin/mvn 'cat "$(dirname "$0")/../boot/version"'
    put candidates/maven/3.9.9/boot/version 'Maven 3.9.9'; link 3.9.9 candidates/maven/current
    put bin/sdkman-init.sh '. "$SDKMAN_DIR/etc/config"; . "$SDKMAN_DIR/src/sdkman-main.sh"'
    put src/sdkman-main.sh 'sdk() { cat "$SDKMAN_DIR/var/version"; }'
    put etc/config sdkman_auto_env=false; put var/version 5.23.0
    for file in ~/.m2/settings.xml candidates/maven/3.9.9/conf/settings.xml; do
        put $file '<settings>' \
            "<servers><server><id>acme</id><password>$secret</password></server></servers>" \
            "<!-- $secret -->" '<mirrors><mirror><id>acme</id><mirrorOf>*</mirrorOf>' \
            '<url>https://maven.acme.test/all</url></mirror></mirrors>' '</settings>'
    done
    put ~/.gradle/gradle.properties "acmePassword=$secret"
    """,
    {
        "node --version": "node 22.1.0",
        '. "$NVM_DIR/nvm.sh"; node --version': "node 20.1.0",
        "java --version; mvn --version": "java 21.0.2\nMaven 3.9.9",
        '. "$SDKMAN_DIR/bin/sdkman-init.sh"; sdk version': "5.23.0",
        "grep url ~/.m2/settings.xml": "https://maven.acme.test/all",
    },
    ("~/.nvm", "~/.sdkman", "maven.acme.test", "~/.gradle/gradle.properties stays outside"),
)

CONDA = Home(
    """
    export CONDA_PREFIX=~/miniforge3/envs/app CONDA_DEFAULT_ENV=app CONDA_SHLVL=1
    export PATH=$CONDA_PREFIX/bin:~/miniforge3/condabin:$PATH
    """,
    """
    mkdir -p ~/miniforge3/bin; cd ~/miniforge3
    cp "$MANAGERS/bin/python" bin; link "$MANAGERS/lib" lib
    program condabin/conda "exec $PWD/bin/python -m conda \\"\\$@\\""
    put .condarc 'channels: [conda-forge]'
    put ~/.condarc 'channel_priority: strict' 'channels:' "  - https://conda.acme.test/t/$secret/main"
    put pkgs/urls.txt "https://conda.acme.test/t/$secret/main/noarch/a.conda"
    toolchain envs/app R 4.4.0; put envs/app/share/data 'of the package'
    put envs/billing/notes "$secret"
    for prefix in . envs/app envs/billing; do
        put $prefix/conda-meta/history "# cmd: conda install -c https://conda.acme.test/t/$secret/main a"
        put $prefix/conda-meta/state "{\\"env_vars\\": {\\"KEY\\": \\"$secret\\"}}"
        put $prefix/etc/conda/activate.d/keys.sh "export KEY=$secret"
    done
    """,
    {
        "conda --version": "conda 2",
        "R --version; cat $CONDA_PREFIX/share/data": "R 4.4.0\nof the package",
        "conda config --show channels channel_priority | grep -Eo 'strict|conda[-.][a-z.]*'": "conda.acme",
        "conda shell.posix activate base | grep -o 'CONDA_PREFIX=.*'": "miniforge3",
    },
    ("~/miniforge3/envs/app", "conda.acme.test", "Conda's other environments"),
)
