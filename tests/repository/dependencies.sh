#!/bin/sh
# Reports on the crates and the Go modules that Chancery uses: dependencies.sh [advisories | versions]
#
#   advisories   checks Cargo.lock against RustSec, and each Go module against the Go vulnerability database
#   versions     lists the direct dependencies that have a newer version
#
# The default is both. Every part runs, even after another has failed. An advisory is a failure, and so is
# a database or a registry that cannot be reached. A newer version is not. The report is in Markdown, and
# is also appended to the file that GITHUB_STEP_SUMMARY names.
set -u
cd "$(dirname "$0")/../.." || exit
GOVULNCHECK=v1.11.0
CHANCERY_TOOLS=$(realpath -m "${CHANCERY_TOOLS:-${CARGO_TARGET_DIR:-target}-tools}")
export CHANCERY_TOOLS CARGO_TERM_COLOR=never PATH="$PATH:$CHANCERY_TOOLS/bin"
modules=$(git ls-files '*/go.mod' | sed 's|/go.mod$||')
[ -n "$modules" ] || { echo 'dependencies.sh: Git lists no go.mod' >&2 && exit 1; }
status=0

# report TITLE COMMAND…: prints the command's output as a section.
report() {
    title=$1
    shift
    output=$("$@" 2>&1) || status=1 title="FAILED: $title"
    printf '### %s\n\n```text\n%s\n```\n\n' "$title" "${output:-None.}" | tee -a "${GITHUB_STEP_SUMMARY:-/dev/null}"
}

crate_advisories() {
    tests/harness/scripts/tool.sh cargo-deny || { echo 'run: cargo install --locked cargo-deny' && return 1; }
    cargo deny --locked check --hide-inclusion-graph advisories
}

# govulncheck fails only for a vulnerable function that the module or its tests can reach.
go_advisories() {
    bin=$CHANCERY_TOOLS/govulncheck-$GOVULNCHECK
    [ -x "$bin/govulncheck" ] || GOBIN=$bin go install "golang.org/x/vuln/cmd/govulncheck@$GOVULNCHECK" || return
    "$bin/govulncheck" -C "$1" -test ./...
}

# Lists the direct dependencies that have a newer version. In the output, "available" marks a version that the
# requirements in Cargo.toml do not allow.
newer_crates() {
    tests/harness/scripts/need.sh jq:jq || return
    metadata=$(cargo metadata --format-version 1 --no-deps) || return
    direct=$(printf '%s' "$metadata" | jq -r '.packages[].dependencies[] | select(.source) | .name') || return
    updates=$(cargo update --dry-run --verbose --ignore-rust-version 2>&1) || { echo "$updates" && return 1; }
    echo "$updates" | DIRECT=$direct awk '
        BEGIN { split(ENVIRON["DIRECT"], names); for (i in names) is_direct[names[i]] }
        $1 ~ /^(Updating|Unchanged|Adding)$/ && $2 in is_direct { sub(/^ *[A-Za-z]+ /, ""); print }'
}

# Lists a Go module's direct dependencies that have a newer version. New major versions are not listed,
# because they have a different module path.
newer_modules() {
    tests/harness/scripts/need.sh jq:jq || return
    manifest=$(go -C "$1" mod edit -json) || return
    direct=$(printf '%s' "$manifest" | jq -r '[.Require[]? | select(.Indirect | not).Path] - [.Replace[]?.Old.Path] | .[]') || return
    # shellcheck disable=SC2086
    [ -z "$direct" ] || go -C "$1" list -m -u -f '{{if .Update}}{{.Path}} {{.Version}} -> {{.Update.Version}}{{end}}' $direct
}

advisories() {
    report 'Advisories for crates' crate_advisories
    for module in $modules; do report "Advisories for the Go module in $module" go_advisories "$module"; done
}

versions() {
    report 'Newer versions of crates' newer_crates
    for module in $modules; do report "Newer versions for the Go module in $module" newer_modules "$module"; done
}

case ${1:-all} in
advisories) advisories ;;
versions) versions ;;
all)
    advisories
    versions
    ;;
*) echo 'usage: dependencies.sh [advisories | versions]' >&2 && exit 2 ;;
esac
exit $status
