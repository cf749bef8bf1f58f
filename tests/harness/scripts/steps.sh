#!/bin/sh
# Runs make targets as timed steps, then prints a table of their times and the checks that were skipped.
#
#   TARGET        runs the target
#   beside:A,B    runs A, then B, in the background; their output is printed at the next `wait`
#   idle:A,B      the same at the lowest priority, for work that has no deadlines
#   wait          waits for the background; implied at the end
#   keep-going    later steps run even if one of them fails
#
# A step that has succeeded is not repeated as a prerequisite of a later one. No step starts after one has
# failed, except after `keep-going` or if make was given -k. A step that exceeds its timeout is killed, and
# fails. STEP_TIMEOUT, such as 5h, replaces every step's timeout.
set -eu
cd "$(dirname "$0")/../../.."
work=$(mktemp -d)
export CHANCERY_SKIPS="$work/skips"
: >"$work/times"
start=$(date +%s)
lanes=0
# Make puts its single-letter options into the first word.
flags=${MAKEFLAGS:-}
case ${flags%% *} in *=* | -*) keep_going=false ;; *k*) keep_going=true ;; *) keep_going=false ;; esac

# Several times what each step takes on two busy cores.
timeout_of() {
    case $1 in
    handbook | python | typescript | go | test-docs) echo "${STEP_TIMEOUT:-30m}" ;;
    test-rust) echo "${STEP_TIMEOUT:-60m}" ;;
    *) echo "${STEP_TIMEOUT:-120m}" ;;
    esac
}

# Prints a process's ID, and those of its descendants.
process_tree() {
    echo "$1"
    for child in $(grep -ls "^PPid:.$1\$" /proc/[0-9]*/status | cut -d / -f 3); do process_tree "$child"; done
}

# ends_within DURATION PID. The step stays in the terminal's process group, so that it gets Ctrl-C.
ends_within() {
    timeout --foreground "$1" tail --sleep-interval=0.1 --pid="$2" --follow /dev/null || [ $? != 124 ]
}

# step NICENESS TARGET. A subshell, so that `times` counts this step alone.
step() (
    [ ! -e "$work/interrupted" ] || exit 0
    [ ! -e "$work/failed" ] || $keep_going || exit 0
    echo "==> $2"
    began=$(date +%s) result=ok
    made=$(awk '$5 == "ok" { print "--old-file=" $1 }' "$work/times")
    # The shell starts background jobs with these signals ignored.
    # shellcheck disable=SC2086
    env --default-signal=INT,QUIT nice -n "$1" make --no-print-directory $made "$2" &
    make=$!
    if ! ends_within "$(timeout_of "$2")" $make; then
        echo "$2 did not finish within $(timeout_of "$2"); set STEP_TIMEOUT to allow more" >&2
        result=TIMEOUT processes=$(process_tree $make)
        for signal in TERM KILL; do
            # shellcheck disable=SC2086
            kill -s $signal $processes 2>/dev/null || true
            ends_within 10s $make || true
        done
    fi
    wait $make || [ $result != ok ] || result=FAILED
    [ $result = ok ] || : >"$work/failed"
    wall=$(($(date +%s) - began))
    times >"$work/cpu-$2"
    cpu=$(awk -F '[ms ]+' 'NR == 2 { printf "%.0f", ($1 + $3) * 60 + $2 + $4 }' "$work/cpu-$2")
    echo "$2 $((began - start)) $wall $cpu $result" >>"$work/times"
    echo "<== $2: $result after $wall s"
)

# lane NICENESS A,B
lane() {
    lanes=$((lanes + 1))
    for target in $(echo "$2" | tr , ' '); do step "$1" "$target"; done >"$work/lane-$lanes.log" 2>&1 &
}

join_lanes() {
    wait
    for log in "$work"/lane-*.log; do
        [ ! -e "$log" ] || { cat "$log" && rm "$log"; }
    done
}

report() {
    join_lanes
    sort -s -n -k 2,2 "$work/times" | awk -v total="$(($(date +%s) - start))" '
        function clock(seconds) { return sprintf("%d:%02d", seconds / 60, seconds % 60) }
        function row(a, b, c, d, e) { printf "%-20s %7s %7s %7s  %s\n", a, b, c, d, e }
        BEGIN { print ""; row("step", "start", "wall", "CPU", "result"); result = "ok" }
        { row($1, clock($2), clock($3), clock($4), $5); cpu += $4; if ($5 != "ok") result = $5 }
        END { row("total", "", clock(total), clock(cpu), result) }'
    if [ -s "$CHANCERY_SKIPS" ]; then
        printf '\nSkipped on this machine:\n'
        sort -u "$CHANCERY_SKIPS" | sed 's/^/  /'
    fi
    rm -rf "$work"
}
trap report EXIT
trap ': >"$work/interrupted"; exit 130' INT TERM

for word; do
    case $word in
    beside:*) lane 0 "${word#*:}" ;;
    idle:*) lane 19 "${word#*:}" ;;
    wait) join_lanes ;;
    keep-going) [ -e "$work/failed" ] || keep_going=true ;;
    *) step 0 "$word" ;;
    esac
done
join_lanes
[ ! -e "$work/failed" ]
