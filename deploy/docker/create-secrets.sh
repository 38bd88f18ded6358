#!/bin/sh
# Creates a random database password for compose.postgres.yaml, in the directory secrets next to this
# script. Run it once, before the first start, because PostgreSQL keeps the password of its first start.
set -eu
cd "$(dirname "$0")"

if [ -e secrets ]; then
	echo "create-secrets: $PWD/secrets already exists, so nothing was changed" >&2
	exit 1
fi

bytes=$(od -An -N24 -tx1 /dev/urandom)
password=$(echo "$bytes" | tr -d ' \n')

# The containers run as other users, so the files are world-readable, and their directory is private.
mkdir -m 700 secrets
echo '*' >secrets/.gitignore
echo "$password" >secrets/postgres-password
echo "postgres://idemproxy:$password@postgres:5432/idemproxy?sslmode=disable" >secrets/postgres-url
chmod 644 secrets/postgres-password secrets/postgres-url
echo "create-secrets: created $PWD/secrets"
