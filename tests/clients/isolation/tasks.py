"""Everyday tasks. Each is a script that starts on a new branch from the tag `base`."""

Tasks = dict[str, str]

DIVERGE = "git switch -qc $task-side; save a side; git switch -q $task; save b main"
CLUTTER = "put .env KEY=1; put a.swp x; printf 'a\\r\\n' >a.txt; put a.dat data"

COMMITS: Tasks = {
    "add": f"{CLUTTER}; git add -A; git commit -m all; git show; git ls-files --eol",
    "clean": f"{CLUTTER}; git clean -fd; ls -A",
    "commit": "put README second; git commit -am second; git log -1 --format=fuller",
}
GIT: Tasks = {
    **COMMITS,
    "template": "GIT_EDITOR='echo more >>' git commit --allow-empty; git log -1 --format=%B",
    "amend": "save a one; put a two; git commit -a --amend --no-edit",
    "diff": "put README second; git mv docs/guide guide; git diff HEAD; git blame -s guide; git grep text",
    "stash": f"{CLUTTER}; put README second; git stash -u; ls -A; git stash pop",
    "merge": f"{DIVERGE}; git merge $task-side",
    "conflict": f"{DIVERGE}; save a main; git merge $task-side || cat a; git merge --abort",
    "rebase": f"{DIVERGE}; git commit --allow-empty --fixup HEAD; git rebase -i --autosquash $task-side",
    "cherry-pick": f"{DIVERGE}; git cherry-pick -x $task-side; git revert --no-edit HEAD",
    "patch": "save a one; git format-patch -1; git reset --hard base; git am 0001-*",
    "tag": "git tag -m release v1; git describe; git cat-file -p v1",
    "bisect": """for n in 1 2 3 4; do save n $n; done
        git bisect start HEAD HEAD~3; git bisect run grep -q '[12]' n; git bisect reset""",
    "push": "save a one; git push -u origin HEAD; git reset --hard base; git pull",
    "init": "git init scratch/new; cd scratch/new; save a one; git log --format='%H %ae %D'",
    "clone": "git clone remote.git scratch/clone; cd scratch/clone; save a one; git log -1",
    "submodule": """git -c protocol.file.allow=always submodule add "$PWD/remote.git" lib
        git commit -m lib; (cd lib; save a one); git submodule status; git submodule deinit -f lib""",
    "sparse-checkout": "git sparse-checkout set src; ls; git sparse-checkout disable",
    "worktree": """git worktree add scratch/kept; (cd scratch/kept; save a one; put b two; git add b)
        git worktree add scratch/gone; git worktree remove scratch/gone""",
    "alias": "git last",
    "shell-alias": "git top",
    "release-branch": "git switch -c release/1; save a one; git log -1 --format=%ae",
    "client-remote": """git init -q scratch/client; cd scratch/client
        git remote add origin https://client.test/a; save a one; git log --format=%ae""",
    "read-global": "for name in user.name user.email init.defaultBranch; do global $name; done",
    "write-global": "global core.abbrev 12; git log -1 --oneline; global --unset core.abbrev",
    "credential-helper": "git config --get-all credential.helper",
}
WORKTREES: Tasks = {
    "worktree-list": "git worktree list --porcelain",
    "gc": "git gc --prune=now; git fsck --no-dangling",
    "worktree-prune": "git worktree prune --verbose",
    "worktree-beside": "git worktree add ../brief; git -C ../brief status; git worktree remove ../brief",
}
LFS: Tasks = {
    "lfs": """git lfs track '*.bin'; seq 1000 >a.bin; git add -A; git commit -m large
        git show HEAD:a.bin; git lfs ls-files; rm a.bin; git checkout a.bin; cksum a.bin""",
}
LFS_PUSH: Tasks = {
    "lfs-push": """git lfs track '*.bin'; seq 2000 >a.bin; git add -A; git commit -m large
        git push origin HEAD >/dev/null 2>&1; find remote.git/lfs/objects -type f""",
}
TERMINAL: Tasks = {"tput": "tput colors; tput bold; tput longname"}
SYSTEM: Tasks = {
    "ssh": "ssh -TG git.test",
    "id": "id; whoami; getent passwd $(id -u); stat -c %U:%G README; umask",
    "locale": "locale; locale -a; printf é | wc -m; date -d @0",
    "venv": """python3 -m venv --without-pip scratch/venv; . scratch/venv/bin/activate
        python -c 'import getpass, sys; print(sys.prefix, getpass.getuser())'; rm -r scratch/venv""",
    "make": "make src/main; src/main || echo $?; rm src/main",
    "tar": """archive=$(mktemp); tar czf $archive --mtime=@0 --sort=name src docs; tar tvf $archive
        mkdir -p scratch/tar; tar xf $archive -C scratch/tar; rm $archive""",
}
