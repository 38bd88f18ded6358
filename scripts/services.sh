#!/usr/bin/env bash
# Runs a command with the servers and tools that a group of tests needs on PATH.
#
#   scripts/services.sh GROUP COMMAND...
#
# The groups are listed in `requirements`. Programs that are already installed are used as
# they are. On Debian and Ubuntu, missing ones are unpacked under .cache/services, which
# changes nothing on the system. On other systems the tests that need them are skipped,
# or the script fails if CI=true.
#
# Some programs, such as Chromium, Tomcat and WordPress, only work when they are installed. With
# CI=true or INSTALL_PACKAGES=true, root therefore installs missing packages, without
# starting or enabling their services. The `stores` group of `make test` is never installed.
# The `docker` and `kube` groups are never unpacked, because their programs are copied into images.
# Neither are `forms`, `examples`, `xml` and `release`, because their programs load files from absolute paths.
#
# Like the other scripts, this one must work with bash 3.2, which macOS ships.
set -euo pipefail
cd "$(dirname "$0")/.."

# requirements GROUP prints one line per requirement: a command or an absolute path,
# and the Debian package that provides it.
requirements() {
	case $1 in
	stores) printf '%s\n' 'redis-server redis-server' 'initdb postgresql' ;;
	promtool) echo promtool prometheus ;;
	chaos)
		requirements stores
		printf '%s\n' 'ip iproute2' 'nft nftables' 'pgbouncer pgbouncer'
		;;
	bench)
		requirements stores
		printf '%s\n' 'haproxy haproxy' 'nginx nginx-light'
		;;
	performance)
		requirements bench
		requirements promtool
		echo pgbouncer pgbouncer
		;;
	integration)
		requirements bench
		requirements promtool
		cat <<-END
			/usr/lib/python3/dist-packages/asyncpg python3-asyncpg
			/usr/lib/python3/dist-packages/django python3-django
			/usr/lib/python3/dist-packages/fastapi python3-fastapi
			/usr/lib/python3/dist-packages/flask python3-flask
			/usr/lib/python3/dist-packages/gunicorn python3-gunicorn
			/usr/lib/python3/dist-packages/psycopg2 python3-psycopg2
			/usr/lib/python3/dist-packages/sqlalchemy python3-sqlalchemy
			/usr/lib/python3/dist-packages/uvicorn python3-uvicorn
			/usr/share/doc/php-mysql php-mysql
			/usr/share/wordpress/index.php wordpress
			apache2 libapache2-mod-php
			caddy caddy
			curl curl
			h2load nghttp2-client
			jq jq
			lighttpd lighttpd
			mariadb mariadb-client-core
			mariadbd mariadb-server-core
			nghttpx nghttp2-proxy
			openssl openssl
			pgbouncer pgbouncer
			php php-cli
			python3 python3
			uwsgi-core uwsgi-plugin-python3
		END
		;;
	deploy)
		requirements bench
		requirements promtool
		cat <<-END
			curl curl
			openssl openssl
			systemd-analyze systemd
		END
		;;
	page)
		requirements deploy
		printf '%s\n' '/usr/lib/python3/dist-packages/flask python3-flask' 'chromium chromium' 'soffice libreoffice-calc-nogui'
		;;
	docker)
		requirements bench
		requirements promtool
		cat <<-END
			/etc/ssl/certs/ca-certificates.crt ca-certificates
			apache2 libapache2-mod-php
			busybox busybox-static
			containerd containerd
			curl curl
			dockerd docker.io
			ip iproute2
			iptables iptables
			openssl openssl
			php-fpm8.2 php-fpm
			runc runc
		END
		;;
	release)
		printf '%s\n' 'docker-registry docker-registry' 'htpasswd apache2-utils' 'qemu-aarch64 qemu-user' 'rpm rpm' 'shasum perl'
		;;
	kube)
		cat <<-END
			/usr/bin/redis-server redis-server
			/usr/lib/cni/bridge containernetworking-plugins
			conntrack conntrack
			containerd containerd
			curl curl
			ip iproute2
			iptables iptables
			openssl openssl
			runc runc
		END
		;;
	differential)
		cat <<-END
			/usr/lib/python3/dist-packages/django python3-django
			/usr/lib/python3/dist-packages/fastapi python3-fastapi
			/usr/lib/python3/dist-packages/flask python3-flask
			/usr/lib/python3/dist-packages/gunicorn python3-gunicorn
			/usr/lib/python3/dist-packages/multipart python3-multipart
			/usr/lib/python3/dist-packages/uvicorn python3-uvicorn
			curl curl
			ip iproute2
			nginx nginx-light
		END
		;;
	legacy)
		requirements integration
		cat <<-END
			/usr/share/tomcat10/bin/catalina.sh tomcat10
			gunicorn gunicorn
			php-fpm8.2 php-fpm
			puma puma
		END
		;;
	outage)
		requirements integration
		cat <<-END
			/usr/bin/puma puma
			/usr/bin/rails ruby-railties
			/usr/share/doc/php-pgsql php-pgsql
			/usr/share/doc/ruby-activerecord ruby-activerecord
			/usr/share/doc/ruby-pg ruby-pg
			/usr/share/php/Illuminate/Foundation php-laravel-framework
		END
		;;
	forms)
		cat <<-END
			/usr/bin/php php-cli
			/usr/bin/puma puma
			/usr/bin/rails ruby-railties
			/usr/lib/python3/dist-packages/django python3-django
			/usr/sbin/mariadbd mariadb-server-core
			/usr/share/php/Illuminate/Foundation php-laravel-framework
			/usr/share/wordpress/index.php wordpress
			chromium chromium
		END
		;;
	examples)
		requirements stores
		cat <<-END
			/usr/bin/php php-cli
			/usr/lib/python3/dist-packages/psycopg2 python3-psycopg2
			/usr/lib/python3/dist-packages/rest_framework python3-djangorestframework
			/usr/sbin/mariadbd mariadb-server-core
			/usr/share/doc/php-mysql php-mysql
			mariadb mariadb-client-core
		END
		;;
	xml)
		requirements stores
		cat <<-END
			/usr/bin/php php-cli
			/usr/lib/python3/dist-packages/suds python3-suds
			/usr/lib/python3/dist-packages/zeep python3-zeep
			/usr/sbin/mariadbd mariadb-server-core
			/usr/share/doc/php-mysql php-mysql
			/usr/share/doc/php-xml php-xml
			/usr/share/wordpress/index.php wordpress
			mariadb mariadb-client-core
		END
		;;
	clients)
		requirements integration
		cat <<-END
			/usr/lib/python3/dist-packages/requests python3-requests
			/usr/share/doc/php-curl php-curl
			javac default-jdk-headless
			php php-cli
			ruby ruby
		END
		;;
	*)
		log "unknown group $1"
		return 2
		;;
	esac
}

log() { echo "services: $*" >&2; }

# missing_packages GROUP searches the same directories as testenv.FindProgram.
missing_packages() (
	PATH=$PATH:/usr/sbin:$(echo /usr/lib/postgresql/*/bin | tr ' ' :)${cache:+:$cache/bin}
	requirements "$1" | while read -r name package; do
		if [[ $name == /* ]]; then
			[ -e "$name" ] || [ -e "$cache/root$name" ] || echo "$package"
		else
			command -v "$name" >/dev/null || echo "$package"
		fi
	done | sort -u | paste -sd ' ' -
)

# enabled_services lists the symbolic links that start services at boot.
enabled_services() {
	find /etc/systemd/system /etc/rc?.d -type l \( -path '*.wants/*' -o -name 'S[0-9]*' \) 2>/dev/null | sort || true
}

# install_packages PACKAGE... uses policy-rc.d to keep the new services from starting,
# and afterward removes the links that would start them at boot.
install_packages() (
	enabled=$(enabled_services) policy=
	trap 'comm -13 <(echo "$enabled") <(enabled_services) | xargs rm -f $policy' EXIT
	if [ ! -e /usr/sbin/policy-rc.d ]; then
		policy=/usr/sbin/policy-rc.d
		printf '#!/bin/sh\nexit 101\n' >$policy
		chmod +x $policy
	fi
	export DEBIAN_FRONTEND=noninteractive
	apt-get update -q && apt-get install -yq --no-install-recommends "$@"
)

# unpack_packages PACKAGE... downloads the packages and their missing dependencies. It uses
# private package lists, and disables apt's hooks, which write to system directories.
unpack_packages() (
	umask 022
	mkdir -p "$cache"/{apt/lists/partial,apt/archives/partial,root,bin}
	cat >"$cache/apt/apt.conf" <<-END
		Dir::State "$cache/apt";
		Dir::State::status "/var/lib/dpkg/status";
		Dir::Cache "$cache/apt";
		Dir::Log "$cache/apt";
		Debug::NoLocking "true";
		APT::Sandbox::User "$(id -un 2>/dev/null)";
		#clear APT::Update;
		#clear APT::Install;
		#clear AptCli::Hooks;
		#clear DPkg;
	END
	apt-get -qq -c "$cache/apt/apt.conf" update || exit
	apt-get -qq -c "$cache/apt/apt.conf" install --no-install-recommends --download-only "$@" || exit
	rm -f "$cache"/apt/archives/libc6_*.deb # libc has to match the system's dynamic loader
	for deb in "$cache"/apt/archives/*.deb; do
		dpkg -x "$deb" "$cache/root" && rm "$deb" || exit
	done
	# An installation would create this link through update-alternatives.
	for plugin in "$cache"/root/usr/lib/uwsgi/plugins/python3[0-9]*_plugin.so; do
		[ ! -e "$plugin" ] || ln -sf "${plugin##*/}" "${plugin%/*}/python3_plugin.so"
	done
	write_wrappers
)

# write_wrappers puts a script in $cache/bin for each unpacked program, which runs it with
# the unpacked libraries. The scripts use relative paths, so that the tree can be moved.
write_wrappers() (
	cd "$cache/root"
	libraries=$(find . -maxdepth 4 -type d -path '*lib/*-linux-gnu*' | sed 's|^\.|$root|' | paste -sd : -)
	for program in bin/* usr/bin/* usr/sbin/* usr/lib/postgresql/*/bin/*; do
		[ -f "$program" ] || continue
		cat >"../bin/${program##*/}" <<-END
			#!/bin/sh
			root=\${0%/*}/../root
			LD_LIBRARY_PATH="\$root/usr/lib:$libraries\${LD_LIBRARY_PATH:+:\$LD_LIBRARY_PATH}" exec "\$root/$program" "\$@"
		END
		chmod +x "../bin/${program##*/}"
	done
)

# fetch PACKAGE... installs or unpacks the packages.
fetch() {
	command -v apt-get >/dev/null && command -v dpkg >/dev/null || return
	if [ "$group" != stores ] && [ "$(id -u)" = 0 ] && [[ ${CI:-} == true || ${INSTALL_PACKAGES:-} == true ]]; then
		log "installing $*"
		install_packages "$@"
	elif [ -z "$cache" ]; then
		log "these packages must be installed: $*; install them, or run again as root with INSTALL_PACKAGES=true"
		case $group in examples | forms | xml) return 1 ;; *) exit 1 ;; esac # only these can skip their tests
	else
		log "unpacking $* under .cache/services"
		unpack_packages "$@"
	fi
}

# world_searchable DIR reports whether every user can reach DIR.
world_searchable() {
	[ -n "$(find "$1/" -maxdepth 0 -perm -o+x)" ] && { [ -z "$1" ] || world_searchable "${1%/*}"; }
}

if [ $# -lt 2 ]; then
	log 'usage: scripts/services.sh GROUP COMMAND...'
	exit 2
fi
group=$1
shift
cache=$(pwd -P)/.cache/services
case $group in docker | kube | forms | examples | xml | release) cache= ;; esac # ignore the programs that other groups have unpacked

missing=$(missing_packages "$group")
# shellcheck disable=SC2086 # one argument per package
if [ -n "$missing" ] && ! fetch $missing >&2; then
	log "cannot get these Debian packages: $missing"
	log "install their equivalents and put the programs on PATH (for make test on macOS: see CONTRIBUTING.md)"
	[ "${CI:-}" != true ] || exit 1
	log 'the tests that need them will be skipped'
fi

[ -n "$cache" ] && [ -d "$cache/bin" ] || exec "$@"

# Root runs PostgreSQL as an unprivileged user, which can't reach a checkout in a private
# directory such as /root. In that case, use a temporary copy.
if [ "$(id -u)" = 0 ] && ! world_searchable "$cache"; then
	copy=$(mktemp -d /tmp/idemproxy-services.XXXXXX)
	trap 'rm -rf "$copy"' EXIT
	chmod 755 "$copy"
	cp -al "$cache"/{bin,root} "$copy" 2>/dev/null || cp -af "$cache"/{bin,root} "$copy"
	cache=$copy
fi
PATH=$PATH:$cache/bin "$@"
