#!/bin/sh
# Runs after an installation or upgrade. It doesn't start a stopped service, which must be
# configured first.
set -e
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
pid=$(systemctl show --property=MainPID --value idemproxy.service)
[ "${pid:-0}" != 0 ] || exit 0

# Restart only if the new binary accepts the configuration in the running service's environment.
if xargs -0 sh -c 'exec env -i "$@" /usr/bin/idemproxy validate' sh <"/proc/$pid/environ" >/dev/null; then
	systemctl try-restart idemproxy.service || true # systemctl reports the error; don't fail the installation
else
	echo "idemproxy: the new version rejects the configuration (see above). The old version is still running." >&2
	echo "Correct the configuration, then run: systemctl restart idemproxy" >&2
fi
