# shellcheck shell=bash disable=SC2016,SC2034
# Needs a superuser and PL/PerlU. The project's owner and database are those that the installer expects.
packages="bucardo postgresql-client"
options="--superuser --bare-names default"
run() { bucardo --dbhost "$PGHOST" --dbport "$PGPORT" --dbname "$PGDATABASE" --dbpass "$PGPASSWORD" "$@"; }
setup() {
	ogel extension add plperl --pg-version 17
	mkdir -p /run/bucardo
	run --dbuser "$PROJECT" install --batch
}
add() { run --dbuser "$PGUSER" add relgroup "$1"; }
list() { run --dbuser "$PGUSER" list relgroups; }
