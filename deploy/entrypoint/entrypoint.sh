#!/bin/sh
# Runs idemproxy and a service in one container. See README.md.
#
#   entrypoint.sh COMMAND [ARG...]
#
# COMMAND starts the service. It must stay in the foreground and stop on SIGTERM. idemproxy must be
# on the PATH, and reads its settings from IDEMPROXY_CONFIG and the other IDEMPROXY_ variables.
#
# On SIGTERM or SIGINT, the proxy stops first, so that its running requests finish and are recorded.
# The service stops after the proxy has exited. The exit code is 0 unless one of them fails to stop cleanly.
#
# If either process exits by itself, the script stops the other one. It then exits with the code of
# the first process, or with 1 if that code was 0.
set -u

if [ $# -eq 0 ]; then
	echo "usage: $0 COMMAND [ARG...]" >&2
	exit 2
fi

running() { kill -0 "$1" 2>/dev/null; }

# stop PID terminates a process if it is still running, and returns its exit code.
stop() {
	kill -TERM "$1" 2>/dev/null
	wait "$1"
}

reason=
trap 'reason=signal' TERM INT

"$@" &
service=$!
idemproxy serve &
proxy=$!

# POSIX has no `wait -n`, so poll. A signal interrupts wait, but not a sleep in the foreground.
while [ -z "$reason" ]; do
	sleep 1 &
	wait $!
	running "$service" || reason=service
	running "$proxy" || reason=proxy
done
trap '' TERM INT # another signal would interrupt the wait for the proxy

stop "$proxy"
proxy_code=$?
stop "$service"
service_code=$?

case $reason in
signal)
	[ "$service_code" -ne 143 ] || service_code=0 # the service has no handler for SIGTERM
	exit $((proxy_code != 0 ? proxy_code : service_code))
	;;
proxy) code=$proxy_code ;;
service) code=$service_code ;;
esac
echo "entrypoint: the $reason exited with code $code" >&2
exit $((code != 0 ? code : 1))
