#!/usr/bin/env bash
# Runs ./report.sh under a lease from `lessor web`, and renews the lease every 10 seconds. If renewals keep failing, it
# stops the job and its child processes before the lease expires. If the lease was lost, it fails even if the job
# succeeded. It sends $LESSOR_ACCESS_TOKEN, if that is set. See docs/reference/web.md#keeping-a-lease.
#
# If you kill this script while it is still waiting for the lock, its curl process keeps waiting, and may get the lock.
# No job runs then, and the lock is free again after its TTL.

: "${BASH:?run this script with bash}"
api=http://127.0.0.1:9009/api/leases ttl=30 every=10

call() {  # passes the access token on stdin, because other users can read a command line
  printf %s "${LESSOR_ACCESS_TOKEN:+Authorization: Bearer $LESSOR_ACCESS_TOKEN}" | curl -H @- "$@"
}
post() {  # URL BODY TIMEOUT. On success, it moves the deadline, keeping 5 seconds in hand
  sent=`date +%s`  # in backquotes, because Bash 5.2 can lose a signal while it expands $(...)
  reply=`call -sS --fail-with-body --max-time "$3" -d "$2" "$1"` || return
  deadline=$((sent + `field '.waited + .expires_in | floor'` - 5)) due=$((`date +%s` + every))
}
field() { printf %s "$reply" | jq -r "$1"; }
fail() { printf '%s\n' "$1" >&2; exit 1; }
finish() {  # gives the job and its children 2 seconds to stop
  status=$?
  trap '' HUP INT TERM
  ended=`date +%s` expiry=$((deadline + 5))
  for signal in TERM 0 KILL; do kill -$signal -${job:-$!} 2>/dev/null && sleep 1; done
  wait
  reply=`call -sf --max-time 2 -X DELETE "$api/$token"`
  [ "$status" = 0 ] || return
  case `field .released` in
    true) return ;;
    false) [ "$ended" -lt "$expiry" ] && [ "`date +%s`" -ge "$expiry" ] && return ;;  # only the release was late
    *) [ "$ended" -lt "$expiry" ] && return ;;  # no response, so the deadline decides
  esac
  fail "the lease was lost before the work ended"
}

post "$api" '{"name": "nightly-report", "timeout": 60, "ttl": '$ttl'}' 90 || fail "$reply"
token=`field .token`
field '.warnings[]' >&2
trap finish EXIT
trap 'exit 1' HUP INT TERM
set -m  # starts the job in its own process group
./report.sh "$token" </dev/null & job=$!
set +m
while kill -0 $job 2>/dev/null; do
  now=`date +%s`
  left=$((deadline - now))
  [ "$left" -gt 0 ] || fail "the lease could not be renewed in time"
  if [ "$now" -ge "$due" ] && ! post "$api/$token/renew" '{}' $((left > 16 ? 8 : (left+1)/2)); then
    field .error >&2
    [ "`field .code`" != not_held ] || exit 1
  fi
  sleep 1
done
wait $job
