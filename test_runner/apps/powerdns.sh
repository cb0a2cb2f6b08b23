# shellcheck shell=bash disable=SC2016,SC2034
packages="pdns-server pdns-backend-pgsql"
setup() {
	ogel psql -p "$PROJECT" </usr/share/pdns-backend-pgsql/schema/schema.pgsql.sql
	echo launch+=gpgsql >/etc/powerdns/pdns.d/gpgsql.conf
}
add() { pdnsutil create-zone "$1.example" ns.example; }
list() { pdnsutil list-all-zones; }
