# shellcheck shell=bash
# With OGEL_PG_PROFILE=1, as images and packages are made, the patched server is compiled twice: the first one counts what a usual load
# makes it do, and the compiler lays out the second one by those counts, across its files (link-time optimisation). The same statements then
# take less CPU time.
#
# Only the folders that a session spends its time in take part; code that the load never reaches is compiled as usual.

PROFILED="access/common access/heap access/index access/nbtree access/table access/transam commands executor libpq nodes optimizer
parser storage/buffer storage/ipc storage/lmgr storage/page tcop utils/activity utils/cache utils/fmgr utils/hash utils/mmgr
utils/resowner utils/sort utils/time"
PROFILE_COUNT="-fprofile-generate"
PROFILE_USE="-fprofile-use -fprofile-partial-training -fprofile-correction -Wno-missing-profile -flto"
# pgbench's, in the load that is counted: 150 MB.
PROFILE_PGBENCH_SCALE=10

# gcc 10 and later can, where the linker takes its plugin; others compile once. A part of the key, so it must not depend on packages that
# the build installs, libc's development files included.
can_profile() {
	[ "${OGEL_PG_PROFILE:-}" = 1 ] || return 1
	# shellcheck disable=SC2086
	echo "int one(void) { return 1; }" | "$PG_CC" $PROFILE_USE -nostdlib -shared -x c -o /dev/null - 2>/dev/null
}

# What makes another build, for the key.
profile_inputs() {
	can_profile || return 0
	echo "$PROFILED $PROFILE_COUNT $PROFILE_USE $PROFILE_PGBENCH_SCALE"
	cat "$PGXN_DIR/profile/run" "$PGXN_DIR/profile/workload.sql"
}

# compile_profiled PREFIX JOBS: in the configured tree, which is the current folder; leaves the profiled folders compiled.
compile_profiled() {
	local prefix=$1 jobs=$2 counting=$PWD/../counting dir
	step "compiling the server that counts" make -j"$jobs" -C src/backend generated-headers
	make_profiled "$PROFILE_COUNT" "$jobs" "compiling the server that counts"
	for dir in common port timezone; do # what the server is linked with
		step "compiling the server that counts" make -j"$jobs" -C "src/$dir"
	done
	step "compiling the server that counts" make -j"$jobs" -C src/backend LDFLAGS_EX="$PROFILE_COUNT"
	step "compiling the programs" make -j"$jobs"
	step "installing the server that counts" make DESTDIR="$counting" install
	run_profiled_load "$counting$prefix"
	rm -rf "$counting" src/backend/postgres
	# shellcheck disable=SC2086
	(cd src/backend && find $PROFILED \( -name '*.o' -o -name objfiles.txt \) -delete)
	make_profiled "$PROFILE_USE" "$jobs" "compiling the server by its profile"
	step "linking the server" make -C src/backend LDFLAGS_EX="-flto=$jobs"
}

make_profiled() {
	local dir
	for dir in $PROFILED; do
		step "$3" make -j"$2" -C "src/backend/$dir" COPT="$1"
	done
}

# The counts are written beside the object files, by the user that runs the server.
run_profiled_load() {
	local prefix=$1 load=$PWD/../profile
	ensure_run_user
	cp -r "$PGXN_DIR/profile" "$load" # that user may not be able to read the checkout
	if is_root; then
		chmod a+rx "$PWD/.."
		chown -R "$(run_user)" src/backend
	fi
	step_as_run_user "running the load that is counted" env LD_LIBRARY_PATH="$prefix/lib" \
		bash "$load/run" "$prefix/bin" "$PROFILE_PGBENCH_SCALE"
}
