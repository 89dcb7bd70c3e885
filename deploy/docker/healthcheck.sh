#!/bin/sh
# The image's health check. It starts no Python, which would cost more CPU than the idle server.
#
# `lessor serve` and `lessor web` touch LESSOR_HEALTH_FILE every second while they respond, whatever their address.
# Neither needs a leader for that: a restart cannot provide one, and `lessor init` must be able to reach a new server.

is_recent() { [ -n "$(find "$1" -maxdepth 0 -newermt '10 seconds ago')" ]; }

if [ -e "${LESSOR_HEALTH_FILE:-}" ]; then
  is_recent "$LESSOR_HEALTH_FILE" && exit 0
  echo 'the server is starting, or has stopped responding; see the log of the container'
  exit 1
fi

# Other commands are healthy while they run. But a server creates the file only once Python has loaded it, so give it
# time for that. /dev is as old as the container.
is_recent /dev || exit 0
echo 'the container is starting'
exit 1
