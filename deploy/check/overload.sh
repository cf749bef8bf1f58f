#!/bin/sh
# Overloads three nodes with ten times as many callers as they can serve, and tests that throughput holds and
# that a suspension still works. The nodes get a fraction of a CPU, so that the load can come from the same
# machine.
#
#   deploy/check/overload.sh CHANCERY
#
# The pass thresholds assume a normal load of 128 callers on nodes that can mint 4,000 tokens a second. So the
# script measures the nodes, and sets their CPU limit (15 to 70 % of one CPU) to give that rate. If they are
# still too slow at 70 %, it uses proportionally fewer callers.
set -eu
# shellcheck source=deploy/check/hosts.sh
. "$(dirname "$0")/hosts.sh"
node_environment() { :; }
found_cluster

# ── Limit the three nodes to their share of one CPU ──────────────────────────
group=/sys/fs/cgroup/chancery-overload
[ ! -d /sys/fs/cgroup/cpu ] || group=/sys/fs/cgroup/cpu/chancery-overload
mkdir -p $group
# limit PERCENT: limits the nodes' cgroup to that percentage of one CPU.
limit() {
    if [ -e $group/cpu.max ]; then
        echo "$(($1 * 100)) 10000" >$group/cpu.max
    else
        echo 10000 >$group/cpu.cfs_period_us
        echo $(($1 * 100)) >$group/cpu.cfs_quota_us
    fi
}
percent=40
limit $percent
for n in 1 2 3; do cat node-$n.pid >$group/cgroup.procs; done

# load CALLERS FILE: each caller mints tokens back to back. The results go to FILE.
load() {
    on operator bench mint --connections $(($1 / 16)) --in-flight 16 --warm-up 6s --for 10s --output json >"$2" 2>/dev/null
}
quietly on operator owner add payments
quietly on operator agent key rogue
quietly on operator agent register rogue --owner payments --public-key rogue/identity.pub

load 128 first.json
rate=$(python3 -c 'import json; print(max(1, int(json.load(open("first.json"))["per_second"])))')
wanted=$((percent * 4000 / rate))
percent=$((wanted > 70 ? 70 : wanted < 15 ? 15 : wanted))
limit $percent
callers=$((wanted > 70 ? (8 * 70 + wanted - 1) / wanted * 16 : 128))

# A machine's speed drifts, so the loads alternate, and the median ratio of three pairs counts.
for pair in 1 2; do
    load $callers before-$pair.json
    load $((10 * callers)) during-$pair.json
done
load $callers before-3.json
load $((10 * callers)) during-3.json &
sleep 8
began=$(date +%s%3N)
quietly on operator suspend agent rogue --reason 'a test'
stopped=$(($(date +%s%3N) - began))
wait $!
# Right after the overload ends, a light load must be served normally.
on operator bench mint --connections 4 --in-flight 1 --rate 100 --warm-up 1s --for 3s --output json >after.json

python3 - "$stopped" "$callers" "$percent" <<'END'
import json
import sys

pairs = [[json.load(open(f"{name}-{pair}.json")) for name in ("before", "during")] for pair in (1, 2, 3)]
after = json.load(open("after.json"))
memory = [max(node["resident_bytes"] for node in load["nodes"]) >> 20 for load in pairs[0]]
before, during = sorted(pairs, key=lambda pair: pair[1]["per_second"] / pair[0]["per_second"])[1]
share = during["per_second"] / before["per_second"]
print(f"  {before['per_second']:.0f} tokens a second for {sys.argv[2]} callers and {sys.argv[3]} % of a CPU, "
      f"p99 {before['delay_us']['p99'] / 1000:.0f} ms")
print(f"  {during['per_second']:.0f} for ten times as many ({share:.0%}), "
      f"p99 {during['delay_us']['p99'] / 1000:.0f} ms, "
      f"{sum(during['failed'].values())} without one; {memory[0]} and {memory[1]} MiB")
print(f"  an agent was suspended after {sys.argv[1]} ms under that load")
print(f"  a second after it: p99 {after['delay_us']['p99'] / 1000:.0f} ms, {sum(after['failed'].values())} without a token")
assert share >= 0.9, "useful work"
assert during["delay_us"]["p99"] < 5_000_000, "delays"
assert memory[1] < memory[0] + 64, "memory"
assert int(sys.argv[1]) < 5_000, "stops"
assert not after["failed"] and after["delay_us"]["p99"] < 250_000, "the end of the load"
END
ok "ten times the callers"
