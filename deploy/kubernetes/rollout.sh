#!/bin/sh
# Restarts the pods that run an outdated template, one at a time, and exits when all are up to date and ready.
#
#   deploy/kubernetes/rollout.sh [options of kubectl, such as --namespace locks]
#
# A ready pod is restarted only while all pods are ready and, unless the cluster is down, `lessor member can-stop`
# agrees. Pods are evicted rather than deleted, so the disruption budget also covers a concurrent drain or rollout.
# It is safe to interrupt this script and run it again.
# TIMEOUT: how many seconds to wait for each step.
# PAUSE: how many seconds to wait between pods. A new pod has a new address, and DNS may serve the old one for 30 s.
#   If all pods were replaced within that time, an application could be left without the address of the leader.
set -eu
timeout=${TIMEOUT:-900}
pause=${PAUSE:-35} # leaves clients a few seconds to reconnect
case $pause in
  *[!0-9]* | 0?*) echo "rollout.sh: PAUSE must be a whole number of seconds, such as 35, not '$pause'" >&2 && exit 2 ;;
esac

SET='{.metadata.namespace} {.spec.replicas} {.metadata.generation} {.status.observedGeneration} {.status.updateRevision}'
# One line for each pod that is not being deleted: its name, its revision, and True if it is ready.
PODS='{{range .items}}{{if not .metadata.deletionTimestamp}}{{.metadata.name}} {{index .metadata.labels "controller-revision-hash"}}
{{- range .status.conditions}}{{if eq .type "Ready"}} {{.status}}{{end}}{{end}}{{"\n"}}{{end}}{{end}}'

# Sets $query_pod to a pod that sees a working cluster, and fails if there is none.
find_query_pod() {
  # Prefer an updated pod, since it knows the conditions of both releases.
  query_pod=$(echo "$pods" | awk -v revision="$revision" \
    '$3 == "True" && ($2 == revision || !updated) {name = $1; updated = $2 == revision} END {print name}')
  [ -z "$query_pod" ] || return 0
  for query_pod in $(echo "$pods" | awk '{print $1}'); do # only the readiness probe may be broken
    kubectl "$@" exec "$query_pod" -- lessor status --request-timeout 2 >/dev/null 2>&1 && return
  done
  query_pod=
  return 1
}

# Checks that the cluster keeps its majority without the pod $next, and sets $reason if not. Readiness is not enough: it
# is seconds old, and a pod that is catching up votes although it is not ready.
can_stop() {
  find_query_pod "$@" || return 0 # there is no majority to lose
  reason='another pod is terminating or missing'
  [ "$(echo "$pods" | grep -c .)" -ge "$replicas" ] || return 1
  reason=$(kubectl "$@" exec "$query_pod" -- lessor member can-stop $((${next##*-} + 1)) --request-timeout 2 2>&1) && return
  case $reason in
    *"needs every node"*) ;; # one or two nodes cannot be updated without an outage
    *"unknown command 'can-stop'"* | *"invalid choice: 'can-stop'"* | *"is not a member"*) # fall back to readiness
      reason="only $ready of $replicas pods are ready" && [ $((2 * ready)) -gt "$replicas" ] ;;
    *) reason=$(echo "$reason" | grep -v -e ': waiting: ' -e '^command terminated' || true) && return 1 ;;
  esac
}

# Checks whether DNS may still serve the old address of an updated pod, which an interrupted run may have restarted.
# A cluster that is down has no clients to protect, so its repair is not delayed.
needs_pause() {
  [ "$pause" -gt 0 ] && [ -z "$has_paused" ] && [ -n "$query_pod" ] &&
    echo "$pods" | awk -v revision="$revision" '$2 == revision {found = 1} END {exit !found}'
}

deadline=$(($(date +%s) + timeout))
shown=
has_paused=
while :; do
  state=$(kubectl "$@" get statefulset lessor --output "jsonpath=$SET")
  read -r namespace replicas generation observed revision <<END
$state
END
  pods=$(kubectl "$@" get pods --selector app=lessor,controller-revision-hash --output "go-template=$PODS")
  ready=$(echo "$pods" | awk '$3 == "True" {count++} END {print count + 0}')
  # Outdated pods that are not ready come first: the new template may be what repairs them.
  next=$(echo "$pods" | awk -v revision="$revision" -v all=$((ready >= replicas)) \
    'NF && $2 != revision && (all || $3 != "True") {name = $1} END {print name}')

  if [ "$generation" != "$observed" ]; then
    reason='Kubernetes has not seen the new template yet'
  elif [ -n "$next" ] && ! can_stop "$@"; then
    reason="$next cannot be restarted: $reason"
  elif [ -n "$next" ] && needs_pause; then
    echo "waiting: $pause s before $next, until DNS caches have dropped the old address of the last pod (PAUSE sets the time)"
    sleep "$pause"
    has_paused=yes
    deadline=$((deadline + pause))
    continue # the cluster may have changed meanwhile
  elif [ -n "$next" ]; then
    if reason=$(printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' "$next" |
      kubectl "$@" create --raw "/api/v1/namespaces/$namespace/pods/$next/eviction" --filename - 2>&1); then
      echo "restarting $next"
      has_paused=
      deadline=$(($(date +%s) + timeout))
      continue
    fi
    reason="$next cannot be restarted: $reason"
  elif [ "$ready" -lt "$replicas" ]; then
    reason="only $ready of $replicas pods are ready"
  else
    echo "all $replicas pods are up to date and ready"
    exit 0
  fi

  if [ "$(date +%s)" -ge "$deadline" ]; then
    echo "rollout.sh: after $timeout s, $reason. See \`kubectl get pods\` and \`lessor doctor\`, then run this again" >&2
    exit 1
  fi
  [ "$reason" = "$shown" ] || echo "waiting: $reason"
  shown=$reason
  sleep 1
done
