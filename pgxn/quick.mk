# PostgreSQL's src/Makefile.custom in builds without a profile, for which somebody waits. The server, its extensions
# and libpq become the same code as without it.

# Finding warnings takes time, and nobody reads the log. src/common keeps them, because pg_config repeats its flags.
ifneq ($(subdir),src/common)
CFLAGS += -w -pipe
endif

# Client programs wait for the server. Benchmarks time two of them, which stay as they are.
ifneq ($(filter-out src/bin/pgbench src/bin/pg_basebackup,$(filter src/bin/% src/test/%,$(subdir))),)
CFLAGS += -Og
endif

# No ecpg, which packages and images do not have either.
ifeq ($(subdir),src/interfaces)
override SUBDIRS = libpq
endif
