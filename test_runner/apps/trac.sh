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
masks="session.sid=scramble session_attribute.sid=scramble session_attribute.value=scramble ticket.reporter=email
	ticket.summary=text ticket.description=text"
personal() {
	admin session add markerloginx9 markernamex9 markeraddressx9@example.org
	python3 -c 'from trac.env import Environment; from trac.ticket import Ticket
ticket = Ticket(Environment("/srv/trac"))
ticket.populate({"reporter": "markeraddressx9@example.org", "summary": "markernamex9", "description": "markermessagex9"})
ticket.insert()'
}
