#!/bin/sh
# Installs the TypeScript package from a Git URL as docs/typescript.md says, from a small repository that it makes in
# the current directory, and imports the package.
set -eu
sources=$(cd "$(dirname "$0")/../../.." && pwd)
mkdir npm-git npm-git/repository npm-git/project
tar -C "$sources" --exclude node_modules --exclude dist -cf - .gitignore LICENSE package.json typescript |
    tar -C npm-git/repository -xf -

cd npm-git/repository
# The manifest in the root stands in for the package's own.
node --eval '
    const [root, own] = ["./package.json", "./typescript/package.json"].map((path) => require(path));
    for (const key of ["name", "version", "type", "exports", "engines", "dependencies"]) {
        assert.deepEqual(root[key], own[key], `${key} differs between the two package.json files`);
    }
    for (const [name, version] of Object.entries(root.devDependencies)) {
        assert.equal(version, own.devDependencies[name], `${name} differs between the two package.json files`);
    }'
git init --quiet
git add .
git -c user.name=test -c user.email=test@example.com commit --quiet --message test
REPOSITORY=file://$PWD

cd ../project
echo '{}' >package.json
npm install "git+$REPOSITORY"
test -f node_modules/@chancery/client/dist/index.d.ts
node --input-type=module --eval 'import { Auth, protect } from "@chancery/client"'
