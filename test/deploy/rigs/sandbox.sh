#!/usr/bin/env bash
# Runs a command that starts containers, without changing the machine. Needs Linux and root.
#
#   test/deploy/rigs/sandbox.sh COMMAND...
#
# The command gets private network, mount and PID namespaces, so its processes, mounts, bridges and
# firewall rules disappear when it exits. It has no access to the outside network, and its writes
# to /etc, /opt, /run and /var are discarded. $SANDBOX is a scratch directory that is removed at exit.
set -euo pipefail

if [ $$ != 1 ]; then
	[ $# -gt 0 ] || { echo 'usage: test/deploy/rigs/sandbox.sh COMMAND...' >&2; exit 2; }
	[ "$(uname)" = Linux ] && [ "$(id -u)" = 0 ] || { echo 'sandbox: creating namespaces requires Linux and root' >&2; exit 1; }

	# Cgroups are shared with the host. Remove the empty ones that the container runtimes created.
	cgroups() { find /sys/fs/cgroup -type d \( -path '*/docker*' -o -path '*/k8s.io*' \) 2>/dev/null | sort; }
	before=$(cgroups || true)
	SANDBOX=$(mktemp -d /tmp/idemproxy-sandbox.XXXXXX)
	trap 'comm -13 <(echo "$before") <(cgroups) | sort -r | xargs -r rmdir 2>/dev/null || true; rm -rf --one-file-system "$SANDBOX"' EXIT
	SANDBOX=$SANDBOX setpriv --pdeathsig KILL unshare --net --mount --pid --mount-proc --kill-child "$0" "$@"
	exit
fi

# The rest runs as PID 1 of the new namespaces.
mount --make-rshared / # the kubelet requires it; the new peer group doesn't include the host
mount -t tmpfs tmpfs /run
for dir in etc opt var; do
	layer=$SANDBOX/.layers/$dir
	mkdir -p "$layer"/{upper,work}
	# An overlay doesn't show the files that are mounted in its lower directory, such as a container's /etc/hosts.
	findmnt --list --noheadings --output TARGET | sed -n "s|^/$dir/||p" | while read -r file; do
		[ ! -f "/$dir/$file" ] || (cd "/$dir" && cp -p --parents "$file" "$layer/upper")
	done
	mount -t overlay overlay -o "lowerdir=/$dir,upperdir=$layer/upper,workdir=$layer/work" "/$dir"
done

# The kubelet and dockerd change these kernel settings, which have no namespace. Let them change copies.
for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
	[ -e "/proc/sys/$setting" ] || continue
	cat "/proc/sys/$setting" >"$SANDBOX/.layers/${setting##*/}"
	mount --bind "$SANDBOX/.layers/${setting##*/}" "/proc/sys/$setting"
done

# Kubernetes needs a default route. Both ends of this link stay in the namespace, so it leads nowhere.
ip link set lo up
ip link add host0 type veth peer name void0
ip address add 192.0.2.1/24 dev host0
ip link set host0 up
ip link set void0 up
ip route add default via 192.0.2.254

# Keep the shell as PID 1, because it reaps orphaned processes. Exiting kills the whole namespace.
trap 'exit 130' INT TERM
"$@" <&0 &
wait $!
