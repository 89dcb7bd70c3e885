#!/bin/sh
# Restarts the pods that run an outdated template, one at a time, and ends when all are up to date and ready.
#
#   deploy/kubernetes/rollout.sh [options of kubectl, such as --namespace locks]
#
# A pod that is ready is restarted only while all are, and once `lessor member can-stop` agrees. Pods are evicted, not
# deleted, so the disruption budget also keeps this apart from a drain or a second rollout. It is safe to interrupt this
# and to run it again.
# TIMEOUT: how many seconds to wait for each step.
set -eu
timeout=${TIMEOUT:-900}

SET='{.metadata.namespace} {.spec.replicas} {.metadata.generation} {.status.observedGeneration} {.status.updateRevision}'
# One line for each pod that is not being deleted: its name, its revision, and True if it is ready.
PODS='{{range .items}}{{if not .metadata.deletionTimestamp}}{{.metadata.name}} {{index .metadata.labels "controller-revision-hash"}}
{{- range .status.conditions}}{{if eq .type "Ready"}} {{.status}}{{end}}{{end}}{{"\n"}}{{end}}{{end}}'

# Asks the cluster whether it can do without the pod $next, and sets $reason if not. A pod's readiness is seconds old.
can_stop() {
  # Prefer an updated pod, since the command may be missing from an older release. Readiness then has to do.
  asked=$(echo "$pods" | awk -v revision="$revision" -v name="$next" '$2 == revision {name = $1} END {print name}')
  reason=$(kubectl "$@" exec "$asked" -- lessor member can-stop $((${next##*-} + 1)) --request-timeout 2 2>&1) && return
  case $reason in
    *"unknown command 'can-stop'"* | *"invalid choice: 'can-stop'"*) ;;
    *) reason=$(echo "$reason" | grep -v -e ': waiting: ' -e '^command terminated' || true) && return 1 ;;
  esac
}

deadline=$(($(date +%s) + timeout))
shown=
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
  elif [ -n "$next" ] && [ "$ready" -ge "$replicas" ] && ! can_stop "$@"; then
    reason="$next cannot be restarted: $reason"
  elif [ -n "$next" ]; then
    if reason=$(printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}}' "$next" |
      kubectl "$@" create --raw "/api/v1/namespaces/$namespace/pods/$next/eviction" --filename - 2>&1); then
      echo "restarting $next"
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
