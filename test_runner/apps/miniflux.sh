# shellcheck shell=bash disable=SC2016,SC2034
packages="miniflux dbconfig-no-thanks curl"
export LISTEN_ADDR=127.0.0.1:8085 CREATE_ADMIN=1 ADMIN_USERNAME=admin ADMIN_PASSWORD=test-password
setup() { miniflux -migrate; }
categories() {
	miniflux &
	trap 'kill $!; wait' EXIT
	curl -fsS --retry 30 --retry-delay 1 --retry-connrefused -u admin:test-password "$@" "http://$LISTEN_ADDR/v1/categories"
}
add() { categories -d "{\"title\": \"$1\"}"; }
list() { categories; }
masks="users.username=email users.password=scramble categories.title=scramble"
personal() {
	add "markernamex9 markermessagex9"
	curl -fsS -u admin:test-password -d '{"username": "markeraddressx9@example.org", "password": "test-password"}' \
		"http://$LISTEN_ADDR/v1/users"
}
