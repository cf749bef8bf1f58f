"""Home directories as people keep them. Each is a script that the user runs in the project."""

from harness import SECRET

# Fixed dates make commit IDs comparable.
PRELUDE = """
export GIT_AUTHOR_DATE='2024-01-01T00:00:00Z' GIT_COMMITTER_DATE='2024-01-01T00:00:00Z' GIT_EDITOR=true
put() { mkdir -p "$(dirname "$1")"; file=$1; shift; printf '%s\\n' "$@" >"$file"; }
save() { put "$1" "$2"; git add "$1"; git commit -qm "$1: $2"; }
global() { git config --global "$@"; }
"""

PROJECT = """
rm -rf cluster .git; git init -q
printf '%s\\n' /remote.git /scratch >>.git/info/exclude
save README first; save src/main.c 'int main(void) { return 3; }'; save docs/guide text; git tag base
git clone -q --bare . remote.git; git remote add origin "$PWD/remote.git"; git fetch -q
"""

# A worktree beside the project, which has staged work and has been unused for longer than gc allows.
IDLE_WORKTREE = """
git worktree add -q --detach ../idle
(cd ../idle; save only-here committed; put staged 'not committed'; git add staged)
touch -d '1 year ago' .git/worktrees/idle/index .git/worktrees/idle/gitdir
"""

XDG = """
config=${XDG_CONFIG_HOME:-$HOME/.config}/git
put $config/ignore .env '*.swp'; put $config/attributes '*.txt text' '*.dat -diff'
mv ~/.gitconfig $config/config
global merge.conflictStyle diff3; global pull.rebase true; global rerere.enabled true
"""

STOW = """
dots=$HOME/dotfiles/git
put $dots/.gitignore_global .env '*.swp'; put $dots/.gitattributes '*.dat -diff'
put $dots/.gitmessage 'Summary from the template'
put $dots/.githooks/commit-msg '#!/bin/sh' 'printf "\\nChecked-by: hook\\n" >>"$1"'
chmod +x $dots/.githooks/commit-msg
put $dots/.gitconfig.local '[diff]' 'mnemonicPrefix = true'
mv ~/.gitconfig $dots
for file in $dots/.git*; do ln -s "dotfiles/git/${file##*/}" ~; done
global core.excludesFile '~/.gitignore_global'; global core.attributesFile ~/.gitattributes
global commit.template '~/.gitmessage'; global core.hooksPath '~/.githooks'
global include.path .gitconfig.local; global core.autocrlf input; global init.defaultBranch trunk
global alias.last 'log -1 --format="%s; #%an"'; global alias.top '!git rev-parse --show-toplevel'
"""

IDENTITIES = """
for name in work client release; do put ~/.config/git/$name '[user]' "email = ada@$name.test"; done
global user.useConfigOnly true
global 'includeIf.gitdir:~/project/.path' '~/.config/git/work'
global 'includeIf.hasconfig:remote.*.url:https://client.test/**.path' '~/.config/git/client'
global 'includeIf.onbranch:release/**.path' .config/git/release
"""

CORPORATE = f"""
mkdir -m 700 ~/.ssh; ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
global gpg.format ssh; global user.signingKey ~/.ssh/id_ed25519.pub
global commit.gpgsign true; global tag.gpgsign true; git config commit.gpgsign true
global credential.helper store; put ~/.git-credentials https://ada:{SECRET}@git.test
global url.https://ada:{SECRET}@git.test/.insteadOf https://git.test/
global http.https://git.test/.extraHeader 'Authorization: Bearer {SECRET}'
global github.token {SECRET}
global url.git@github.com:.insteadOf https://github.com/
global push.autoSetupRemote true; global merge.ff false
"""

LFS = "git lfs install"

TERMINAL = """
put ~/entry 'unusual|a terminal that the system does not know,' ' cols#77, colors#42, bold=\\E[1m,'
mkdir -p "${TERMINFO:=$HOME/.terminfo}"; tic -o "$TERMINFO" ~/entry
"""

SSH_REMOTES = """
put ~/.ssh/config 'Host github-work' '  HostName github.com' '  User git'; chmod 600 ~/.ssh/config
git remote add short git@github.com:acme/app.git
git remote add long ssh://git@github.com/acme/app.git
git remote add port ssh://git@github.com:2222/acme/app.git
git remote add alias github-work:acme/app.git
git remote add web https://github.com/acme/app.git
git remote add other git@other.test:acme/app.git
"""
