# shellcheck shell=bash disable=SC2016,SC2034
# The installer uses the user name as a role name.
packages="mediawiki php-pgsql php-cli"
options="--bare-names default"
maintenance() { php /usr/share/mediawiki/maintenance/run.php "$@"; }
setup() {
	maintenance install --dbtype postgres --dbserver "$PGHOST" --dbport "$PGPORT" --dbname "$PGDATABASE" \
		--dbuser "$PROJECT" --dbpass "$PGPASSWORD" --confpath /etc/mediawiki --pass a-long-test-password Wiki Admin
	echo '$wgDBuser = getenv("PGUSER"); $wgDBpassword = getenv("PGPASSWORD");' >>/etc/mediawiki/LocalSettings.php
}
add() { echo "$1" | maintenance edit "Page $1"; }
list() { maintenance dumpBackup --current --quiet; }
masks="user.user_name=scramble user.user_email=email user.user_password=scramble actor.actor_name=scramble
	logging.log_title=scramble recentchanges.rc_title=scramble comment.comment_text=text text.old_text=text
	text.textvector=null watchlist.wl_title=scramble objectcache job l10n_cache searchindex"
personal() {
	maintenance createAndPromote Markernamex9 another-long-password
	maintenance resetUserEmail --no-reset-password Markernamex9 markeraddressx9@example.org
	echo markermessagex9 | maintenance edit --user Markernamex9 --summary markermessagex9 Diary
}
