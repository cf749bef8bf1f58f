#!/bin/sh
# build.sh ROOT INTO: installs the package in ROOT/typescript, and writes the programs typescript, workerd
# and workerd-example to INTO.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
repository=$(cd "$here/../../../.." && pwd)
root=$(realpath "$1") into=$(realpath -m "$2")
tools=$(realpath -m "$into/../tools/typescript") work=$into/typescript-files
"$repository/typescript/check.sh" "$tools" --install
PATH=$tools/node_modules/.bin:$PATH
node=$(command -v node)
workerd=$(echo "$tools"/node_modules/@cloudflare/workerd-*/bin/workerd)

rm -rf "$work" "$tools/package"
mkdir -p "$work/example" "$work/workerd/dist" "$tools/package"
cd "$root/typescript"
cp -R README.md package.json tsconfig*.json src "$tools/package"
cd "$tools/package"
npm run --silent build
tarball=$(npm pack --silent)
cd "$work"
echo '{"type": "module"}' >package.json
npm install --prefer-offline --no-audit --no-fund --silent "$tools/package/$tarball" "$tools/node_modules/fastify"

cp "$here"/*.js .
cp "$repository"/examples/workerd/config.capnp "$repository"/examples/workerd/*.js* example
(cd example && npm run --silent build -- --log-level=warning)
esbuild workerd.js --bundle --format=esm --external:cloudflare:workers --outfile=workerd/dist/ledger.js --log-level=warning
sed 's/bindings = \[/&(name = "AUDIENCE", fromEnvironment = "AUDIENCE"),/' example/config.capnp >workerd/config.capnp

printf '#!/bin/sh\nexec "%s" "%s" "$@"\n' "$node" "$work/node.js" >"$into/typescript"
for program in workerd:workerd workerd-example:example; do
    cat >"$into/${program%:*}" <<END
#!/bin/sh
case \${1:-} in service) export AUDIENCE="\$2" && port=\$3 ;; client) port=\$2 ;; *) port=8080 ;; esac
CHANCERY_KEY=\$(cat "\$CHANCERY_KEY")
exec "$workerd" serve --import-path "\$(dirname "\$CHANCERY_ROOT")" \\
    --socket-addr "http=127.0.0.1:\$port" "$work/${program#*:}/config.capnp"
END
done
chmod +x "$into/typescript" "$into/workerd" "$into/workerd-example"
