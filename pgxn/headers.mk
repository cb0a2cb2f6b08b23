# Added to quick.mk. GCC reads the most used headers once instead of for each file. The code stays the same, so this file
# is no part of a build's key. OGEL_PATCHED are the files that our patches change.

# Without the files that we change, whose own #include lines must be enough in packages, too. Without the test
# modules, which would take their optimisation level from the headers.
ifneq ($(filter src/backend/% contrib/%,$(subdir)),)
OGEL_HEADERS = $(if $(filter $(subdir)/$<,$(OGEL_PATCHED)),,-I$(top_builddir)/precompiled)
# A file that has a name of its own which these headers use, too, is compiled without them.
%.o: %.c
	$(CC) $(OGEL_HEADERS) $(CFLAGS) $(CPPFLAGS) -c -o $@ $< 2>/dev/null || $(COMPILE.c) -o $@ $<
endif

# The compiler takes from this folder the one whose options fit, or does without.
precompiled/postgres.h.gch/%:
	mkdir -p $(@D)
	printf '#include "%s"\n' postgres.h fmgr.h miscadmin.h nodes/execnodes.h nodes/parsenodes.h utils/builtins.h \
		utils/rel.h >precompiled/$*.h
	-$(CC) $(CFLAGS) $(if $(filter module,$*),$(CFLAGS_SL) $(CFLAGS_SL_MODULE)) $(CPPFLAGS) -o $@ precompiled/$*.h
