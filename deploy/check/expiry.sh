#!/bin/sh
# `make drill NAME=expiry`: tests that a cluster still works after 400 days, by moving the wall clock of three
# nodes, a gateway and their clients forward. The only maintenance is the certificate renewal that
# chancery-renew.service does. Finally, the drill lets the issuing CAs expire.
#
#   deploy/check/expiry.sh CHANCERY
#
# Monotonic clocks are not moved, so signing keys and idle instances do not age.
set -eu
# shellcheck source=deploy/check/hosts.sh
. "$(dirname "$0")/hosts.sh"
unset HTTPS_PROXY https_proxy ALL_PROXY all_proxy

ip netns exec operator python3 "$checks/../../tests/harness/python/mock_apis.py" mock >mock.out 2>&1 &
cc -shared -fPIC -O2 -o clock.so "$checks/../../tests/harness/preload/clock.c" -ldl
set_ns clock 0
export LD_PRELOAD="$PWD/clock.so" CHANCERY_TEST_CLOCK="$PWD/clock" TMPDIR="$PWD"
node_environment() { :; }
found_cluster
quietly on operator workload-root renew

eventually grep -q ready mock.out
quietly on operator gateway init gateway
quietly on operator gateway add gateway --public-key gateway/identity.pub --address 127.0.0.1:7443
on operator gateway run gateway --listen 127.0.0.1:7443 --upstream-ca mock/ca.pem \
    --connect-to api.github.com:443=127.0.0.1:8443 >gateway.log 2>&1 &
echo example-token-1 >secret
quietly on operator connection add github --preset github --secret-file secret --sealing-key gateway/sealing-key.pub
quietly on operator allow triage 'connection:github GET /repos/acme/'

# Runs both commands of chancery-renew.service. As under systemd, the second runs even if the first fails.
timer() {
    sed -n 's|^Exec[A-Za-z]*=/usr/local/bin/chancery \(.*\)|"$0" \1 \|\| failed=1|p' \
        "$checks/../systemd/chancery-renew.service" >timer.sh
    CA=chancery-ca PROFILE=chancery-profile ip netns exec operator \
        sh -c 'failed=0; . ./timer.sh; exit $failed' "$chancery"
}
call='curl --silent --show-error --fail https://api.github.com/repos/acme/app/issues'
check_certificate='cd $CHANCERY_CERTIFICATE && openssl verify -CAfile workload-root.pem -untrusted svid.pem svid.pem'
new_agent() { on operator agent run triage -- sh -ec "$1"; }
# A running node ignores a jump of its clock for a minute, so the nodes are stopped for each step.
go_to_day() {
    nodes=$(cat node-?.pid)
    # shellcheck disable=SC2086 # one word for each process
    kill $nodes && wait $nodes
    set_ns clock $(($1 * 86400000))
    for n in 1 2 3; do serve node-$n; done
    eventually new_agent "$call"
}

on operator agent run triage -- sh -c "while sleep 0.2; do [ -e answer ] || $call --output answer; done" >agent.log 2>&1 &
eventually test -s answer
for day in 80 160 240 320 400; do
    go_to_day "$day"
    quietly new_agent "$call; $check_certificate"
    rm -f answer
    eventually test -s answer
    quietly timer
    ok "day $day: a new agent has a valid certificate; it and the agent of day 0 call through the gateway"
done

mv chancery-ca/workload-root.key offline.key
go_to_day 475
if timer >said 2>&1; then echo 'the renewal did not report the missing key' >&2 && exit 1; fi
on operator doctor >doctor.txt 2>&1 || true
quietly grep 'issuing CA expires in 15 days' doctor.txt
ok "day 475, with the workload root's key offline: the renewal fails, and doctor warns"
go_to_day 500
mv said agent.txt
quietly grep 'without a certificate' agent.txt
ok "day 500, with expired issuing CAs: an agent starts with a warning, and calls through the gateway"
mv offline.key chancery-ca/workload-root.key
quietly timer
eventually new_agent "$check_certificate"
ok "with the key back, the next renewal restores agents' certificates"
