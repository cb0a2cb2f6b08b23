# Images of OgelBase. Targets: safekeeper, pageserver, control-plane, proxy, compute; the last one, ogel, holds all of them for platforms that build without a target.
# Stays in the subset that the legacy builder and BuildKit share, and that container platforms accept: no VOLUME, no cache mounts.
#   docker build --target pageserver -t localhost/ogelbase/pageserver .
ARG RUST_IMAGE=rust:1.100-bookworm
ARG BASE_IMAGE=debian:bookworm-slim
# Where the programs come from: the stage `build` below, or an image that holds the same /out, made once for all targets (CONTRIBUTING.md).
ARG ARTIFACTS=build

FROM ${RUST_IMAGE} AS build
ENV OGEL_CACHE_DIR=/opt/ogel OGEL_PG_PROFILE=1 DEBIAN_FRONTEND=noninteractive CARGO_TARGET_DIR=/build/target
WORKDIR /build
# initdb creates a collation for each locale.
COPY docker/locales docker/
RUN docker/locales
COPY pgxn pgxn
RUN for major in $(pgxn/pg majors); do OGEL_PG_MAJOR=$major pgxn/pg build patched || exit; done
COPY . .
# Extensions to build besides pgvector and pg_cron, such as "postgis hypopg" (docs/extensions.md).
ARG EXTENSIONS=""
# The build context has no .git, so these arguments supply the commit hash and the GitHub repository (OWNER/NAME).
ARG OGEL_COMMIT=""
ARG OGEL_REPOSITORY=""
RUN make build && EXTENSIONS="$EXTENSIONS" docker/collect /out

FROM ${ARTIFACTS} AS artifacts

FROM ${BASE_IMAGE} AS base
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/* /var/cache/apt/* \
    && useradd --system --uid 10001 --home-dir /data --shell /usr/sbin/nologin ogel && install -d -o ogel -g ogel /data /objects
STOPSIGNAL SIGTERM

# The root of all images without PostgreSQL: what their programs load, certificates, and one small tool box for health checks and a look inside.
FROM base AS storage-root
RUN apt-get update && apt-get install -y --no-install-recommends busybox-static && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY --from=artifacts /out/bin/safekeeper /out/bin/pageserver /out/bin/control-plane /out/bin/proxy /out/bin/ogel /tmp/
COPY docker/storage-root package/copyright /usr/local/bin/
RUN storage-root /rootfs /tmp/safekeeper /tmp/pageserver /tmp/control-plane /tmp/proxy /tmp/ogel

FROM scratch AS storage
COPY --from=storage-root /rootfs /
COPY --from=storage-root --chown=10001:10001 /data /data
COPY --from=storage-root --chown=10001:10001 /objects /objects
COPY --from=artifacts /out/licences /usr/local/share/ogel/licences
STOPSIGNAL SIGTERM
USER 10001:10001

FROM storage AS safekeeper
COPY --from=artifacts /out/bin/safekeeper /usr/local/bin/
EXPOSE 5454 7676
ENTRYPOINT ["safekeeper", "--data-dir", "/data", "--listen-pg", "[::]:5454", "--listen-http", "[::]:7676"]

FROM storage AS pageserver
COPY --from=artifacts /out/bin/pageserver /usr/local/bin/
COPY --from=artifacts /out/template.tar.zst /out/template-18.tar.zst /usr/local/share/ogel/
EXPOSE 6400 9898
ENTRYPOINT ["pageserver", "--data-dir", "/data", "--listen-pg", "[::]:6400", "--listen-http", "[::]:9898", "--template", "/usr/local/share/ogel/template.tar.zst,/usr/local/share/ogel/template-18.tar.zst"]

# What `ogel psql` and `ogel exec` run.
FROM storage-root AS client-root
RUN apt-get update && apt-get install -y --no-install-recommends libreadline8 libssl3 liblz4-1 libzstd1 zlib1g && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY --from=artifacts /out/pgsql /opt/ogel/pgsql
COPY --from=artifacts /out/pgsql-18 /opt/ogel/pgsql-18
COPY docker/client-root /usr/local/bin/
RUN client-root /clientfs /rootfs /opt/ogel/pgsql-18 /opt/ogel/pgsql

FROM storage AS control-plane
COPY --from=client-root /clientfs /
COPY --from=artifacts /out/bin/control-plane /out/bin/ogel /usr/local/bin/
ENV PAGER=less
EXPOSE 8080
ENTRYPOINT ["control-plane", "--data-dir", "/data", "--http-listen", "[::]:8080"]

FROM storage AS proxy
COPY --from=artifacts /out/bin/proxy /usr/local/bin/
EXPOSE 55432 7879
ENTRYPOINT ["proxy", "--data-dir", "/data", "--sql-listen", "[::]:55432", "--http-listen", "[::]:7879"]

FROM base AS compute
RUN apt-get update && apt-get install -y --no-install-recommends busybox-static libicu72 libssl3 liblz4-1 libzstd1 libreadline8 libxml2 libuuid1 zlib1g \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY docker/locales /tmp/
RUN /tmp/locales && rm /tmp/locales
COPY --from=artifacts /out/bin/compute /out/bin/ogel /usr/local/bin/
# 17 lies where start commands of earlier releases look for it.
COPY --from=artifacts /out/ext /usr/local/lib/ogel
COPY --from=artifacts /out/pgsql /opt/ogel/pgsql
COPY --from=artifacts /out/pgsql-18 /opt/ogel/pgsql-18
COPY --from=artifacts /out/licences /usr/local/share/ogel/licences
# PostgreSQL was installed somewhere else when it was built, and the extension looks for its libpq. The newest one serves both versions.
# `ogel exec` finds the programs of each version where Debian has them.
RUN rm /opt/ogel/pgsql/lib/libpq.so* && printf '%s\n' /opt/ogel/pgsql-18/lib /opt/ogel/pgsql/lib > /etc/ld.so.conf.d/ogel.conf && ldconfig \
    && mkdir -p /usr/lib/postgresql && ln -s /opt/ogel/pgsql /usr/lib/postgresql/17 && ln -s /opt/ogel/pgsql-18 /usr/lib/postgresql/18
COPY docker/compute-start /usr/local/bin/compute-start
# A superuser of the database runs programs as PostgreSQL's user, ogel. The supervisor holds the storage's token, so it is another one, and
# nothing here makes one of the other: no program with the set-user-id bit, and in /data everybody can make folders, but replace only their own.
RUN find / -xdev -type f -perm /6000 -exec chmod a-s {} + && chown root:root /data && chmod 1777 /data
ENV PATH=/usr/local/bin:/usr/bin:/bin:/opt/ogel/pgsql-18/bin
USER root
EXPOSE 55432 9090
ENTRYPOINT ["compute-start"]

# Its storage programs run as ogel. A compute in it wants to be started as root, for the reason above.
FROM compute AS ogel
RUN chown ogel:ogel /data && chmod 755 /data
# With these manifests, `ogel restore` and `ogel backup test` can run a local cluster.
RUN manifest='{"pg_version": "%s", "patched": "/opt/ogel/pgsql%s", "template": "share/ogel/template%s.tar.zst", "ext": "lib/ogel%s"}\n' \
    && printf "$manifest" "$(/opt/ogel/pgsql/bin/pg_config --version | cut -d' ' -f2)" "" "" "" > /usr/local/pg-install.json \
    && printf "$manifest" "$(/opt/ogel/pgsql-18/bin/pg_config --version | cut -d' ' -f2)" -18 -18 /18 > /usr/local/pg-install-18.json
COPY docker/restore /usr/local/bin/restore-volumes
USER ogel
COPY --from=artifacts /out/bin/safekeeper /out/bin/pageserver /out/bin/control-plane /out/bin/proxy /usr/local/bin/
COPY --from=artifacts /out/template.tar.zst /out/template-18.tar.zst /usr/local/share/ogel/
ENTRYPOINT []
CMD ["ogel", "--help"]
