# shellcheck shell=bash disable=SC2016,SC2034
# Needs an added extension. Owners cannot create a version that lacks security fixes.
packages=osm2pgsql
node() { echo "<osm version='0.6'><node id='$(cksum <<<"$1" | cut -d' ' -f1)' version='1' lat='47' lon='8'><tag k='amenity' v='$1'/></node></osm>"; }
setup() {
	ogel extension add postgis --pg-version 17
	ogel extension enable postgis -p "$PROJECT"
	ogel psql -p "$PROJECT" -c 'CREATE EXTENSION hstore'
	node cafe | osm2pgsql --slim --hstore -d "$DATABASE_URL" -r xml -
}
add() { node "$1" | osm2pgsql --append --slim --hstore -d "$DATABASE_URL" -r xml -; }
list() {
	ogel psql "$BRANCH" -p "$PROJECT" -c 'SELECT amenity FROM planet_osm_point WHERE ST_DWithin(way, ST_Transform(ST_Point(8, 47, 4326), 3857), 9)'
}
