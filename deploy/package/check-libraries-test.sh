#!/bin/sh
# Tests check-libraries.sh with small programs.
set -eu
check=$(cd "$(dirname "$0")" && pwd)/check-libraries.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# Links `program` with a library that has this name, and defines this symbol version.
link_with() {
    echo 'int answer(void) { return 0; }' >library.c
    echo "$2 { global: answer; };" >versions
    cc -shared -fPIC library.c -Wl,-soname,"$1" -Wl,--version-script=versions -o library.so
    echo 'int answer(void); int main(void) { return answer(); }' >program.c
    cc program.c library.so -o program
}
refuses() {
    if "$check" program libc6 libgcc-s1 2>refusal || ! grep -qF "needs $1," refusal; then
        echo "check-libraries.sh did not refuse a program that needs $1: $(cat refusal)" >&2
        exit 1
    fi
}

link_with libgcc_s.so.1 GCC_3.0
"$check" program libc6 libgcc-s1
link_with libgcc_s.so.1 GCC_99.0
refuses 'libgcc_s.so.1(GCC_99.0)'
link_with libstdc++.so.6 GLIBCXX_3.4
refuses libstdc++.so.6
