# shellcheck shell=bash disable=SC2016,SC2034
# The installer uses the user name as a role name.
packages="mediawiki php-pgsql php-cli"
options="--bare-names default"
maintenance() { php /usr/share/mediawiki/maintenance/run.php "$@"; }
setup() {
	maintenance install --dbtype postgres --dbserver "$PGHOST" --dbport "$PGPORT" --dbname "$PGDATABASE" \
		--dbuser "$PROJECT" --dbpass "$PGPASSWORD" --confpath /etc/mediawiki --pass a-long-test-password Wiki Admin
	echo '$wgDBuser = getenv("PGUSER");' >>/etc/mediawiki/LocalSettings.php
}
add() { echo "$1" | maintenance edit "Page $1"; }
list() { maintenance dumpBackup --current --quiet; }
