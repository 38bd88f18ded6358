#!/bin/sh
# Runs after an installation or upgrade. It doesn't start a stopped service, which must be
# configured first.
set -e
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
pid=$(systemctl show --property=MainPID --value idemproxy.service)
[ "${pid:-0}" != 0 ] || exit 0

# validate runs the new binary with the running service's user, groups, mounts, and environment.
#
# The service can rewrite its environment, so only entries like NAME=value are kept: env would take
# any other for an option or a command. nsenter changes the user itself, so that no program from the
# service's mounts runs as root.
validate() {
	uid=$(awk '$1 == "Uid:" { print $2 }' "/proc/$pid/status")
	gid=$(awk '$1 == "Gid:" { print $2 }' "/proc/$pid/status")
	groups=$(awk '$1 == "Groups:" { for (i = 2; i <= NF; i++) printf ",%s", $i }' "/proc/$pid/status")
	env -i PATH="$PATH" setpriv --no-new-privs --regid="$gid" --groups="$gid$groups" \
		nsenter --target="$pid" --mount --wd --setuid="$uid" \
		xargs -0 sh -c '
			for entry; do
				shift
				case $entry in [A-Za-z_]*=*) set -- "$@" "$entry" ;; esac
			done
			exec env -i "$@" /usr/bin/idemproxy validate' sh <"/proc/$pid/environ"
}

# Restart only if the new binary accepts the configuration.
if validate >/dev/null; then
	systemctl try-restart idemproxy.service || true # systemctl reports the error; don't fail the installation
else
	echo "idemproxy: the new version rejects the configuration, or could not check it (see above). The old version is still running." >&2
	echo "The service cannot start again until you correct the configuration. Then run: systemctl restart idemproxy" >&2
fi
