#!/bin/sh
# Runs a server until standard input is closed, and then deletes it. Prints the server's directory once it is ready.
# Arguments: the installation of PostgreSQL, and the archive of the template cluster.
set -eu
pg_ctl=$1/bin/pg_ctl
data=$(mktemp -d /tmp/ogel-shared-XXXXXX)
as_user=
if [ "$(id -u)" = 0 ]; then
	user=${OGEL_RUN_USER:-ogel}
	as_user="setpriv --reuid=$user --regid=$user --clear-groups"
fi
trap '$as_user "$pg_ctl" stop -s -D "$data" -m immediate || true; rm -rf "$data"' EXIT

tar --zstd -xf "$2" -C "$data"
cd /
echo "local all all trust" >"$data/pg_hba.conf"
: >"$data/pg_ident.conf"
cat >"$data/postgresql.conf" <<END
listen_addresses = ''
port = 5432
unix_socket_directories = '$data'
shared_buffers = 16MB
fsync = off
autovacuum = off
END
[ -z "$as_user" ] || chown -R "$user:" "$data"
chmod -R u=rwX,go= "$data"
$as_user "$pg_ctl" start -s -D "$data" -l "$data/log" </dev/null >&2 || {
	cat "$data/log" >&2
	exit 1
}
echo "$data"
read -r _ || true
