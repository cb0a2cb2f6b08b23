# shellcheck shell=bash disable=SC2016,SC2034
packages="trac python3-psycopg2"
database() { echo "postgres://$PGUSER:$PGPASSWORD@$PGHOST:$PGPORT/$PGDATABASE"; }
setup() { trac-admin /srv/trac initenv Test "$(database)"; }
admin() {
	sed -i "s|^database = .*|database = $(database)|" /srv/trac/conf/trac.ini
	trac-admin /srv/trac "$@"
}
add() { admin milestone add "$1"; }
list() { admin milestone list; }
