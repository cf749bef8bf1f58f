#!/bin/sh
# build.sh ROOT INTO: installs the package in ROOT/python, and writes the programs python, django and flask to INTO.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
into=$(cd "$2" && pwd)
tools=$(dirname "$into")/tools/python
"$here/../../../harness/scripts/install.sh" pip "$tools" -r "$here/requirements.txt"
rm -rf "$into/python-packages"
"$tools/bin/python" -m pip install --quiet --no-index --no-deps --no-build-isolation \
    --target "$into/python-packages" "$(cd "$1" && pwd)/python"
write_program() {
    cat >"$into/$1" <<END
#!/bin/sh
PYTHONPATH='$into/python-packages' exec '$tools/bin/python' -u '$here/$2' ${3:-} "\$@"
END
    chmod +x "$into/$1"
}
write_program python program.py
write_program django wsgi_program.py django
write_program flask wsgi_program.py flask
