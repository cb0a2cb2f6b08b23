# Builds ogel.so out of tree:  make PG_CONFIG=/path/bin/pg_config OUT=/path/dir
#
# OUT/ogel.so is the library, OUT/obj the rest. The server finds it through
# dynamic_library_path = 'OUT:$libdir'. PostgreSQL 17 looks for what CREATE EXTENSION needs in its own folder only:
# ogel.control and the scripts go there.

PG_CONFIG ?= pg_config

# The contrib extensions that project owners may create, although PostgreSQL does not mark them as trusted
OWNER_EXTENSIONS_FILE := $(dir $(abspath $(lastword $(MAKEFILE_LIST))))owners/owner_extensions.txt
OWNER_EXTENSIONS := $(shell cat $(OWNER_EXTENSIONS_FILE))

ifndef OGEL_INNER

SOURCE := $(dir $(abspath $(lastword $(MAKEFILE_LIST))))
SHARE = $(shell $(PG_CONFIG) --sharedir)/extension
OUT ?= $(SOURCE)../target/compute-ext
EARTH = $(SHARE)/earthdistance--1.1.sql
TRUSTED = $(patsubst %,$(SHARE)/%.control,pg_stat_statements $(OWNER_EXTENSIONS))

# For initdb and pg_upgrade. It lies among PostgreSQL's own libraries, where a host looks for it.
PRELOAD = $(shell $(PG_CONFIG) --pkglibdir)/ogel_upgrade_preload.so

all install:
	mkdir -p $(OUT)/obj
	$(MAKE) -C $(OUT)/obj -f $(SOURCE)Makefile OGEL_INNER=1 PG_CONFIG=$(PG_CONFIG) all
	cp $(OUT)/obj/ogel.so $(OUT)/ogel.so.new
	mv $(OUT)/ogel.so.new $(OUT)/ogel.so
	$(shell $(PG_CONFIG) --cc) -Wall -Werror -O2 -shared -fPIC -o $(OUT)/obj/upgrade_preload.so $(SOURCE)preload/upgrade_preload.c
	install -C -m 755 $(OUT)/obj/upgrade_preload.so $(PRELOAD)
	install -m 644 $(wildcard $(SOURCE)ogel*.sql) $(SHARE)/
	install -m 644 $(SOURCE)ogel.control $(SHARE)/
	@# A literal of a type that an owner has substituted meanwhile would run its domain checks as the superuser.
	! grep -q "'(0)'::@" $(EARTH) || sed -i "s/'(0)'::\(@extschema:cube@.cube\)/\1('0'::float8)/" $(EARTH)
	for file in $(TRUSTED); do grep -q '^trusted' $$file || echo 'trusted = true' >> $$file || exit; done

clean:
	rm -rf $(OUT)/obj $(OUT)/ogel.so

.PHONY: all install clean

else

VPATH := $(dir $(abspath $(lastword $(MAKEFILE_LIST))))

# All directories share one object directory and one include path, so file names must be unique.
OGEL_SOURCES := $(filter-out $(VPATH)preload/%,$(wildcard $(VPATH)*.c $(VPATH)*/*.c))
OGEL_DIRS := $(sort $(dir $(OGEL_SOURCES)))
vpath %.c $(OGEL_DIRS)

MODULE_big = ogel
OBJS = $(patsubst %.c,%.o,$(notdir $(OGEL_SOURCES)))
PGFILEDESC = "ogel - relations kept by a page server"

# the object folder is kept between builds
OGEL_HEADERS := $(wildcard $(OGEL_DIRS:%=%*.h)) $(shell $(PG_CONFIG) --includedir-server)/pg_config.h
$(OBJS): $(OGEL_HEADERS)
owner_grants.o: $(OWNER_EXTENSIONS_FILE)

PG_CPPFLAGS = $(OGEL_DIRS:%=-I%) -I$(shell $(PG_CONFIG) --includedir) -DOWNER_EXTENSIONS='"$(OWNER_EXTENSIONS)"'
PG_CFLAGS = -Wall -Werror
SHLIB_LINK_INTERNAL = $(libpq)
SHLIB_LINK = -lzstd -lssl -lcrypto -lpthread
with_llvm = no

PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)

endif
