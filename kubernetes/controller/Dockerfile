# The image `controller`. The arguments are those of the main Dockerfile.
#   docker build -f kubernetes/controller/Dockerfile -t localhost/ogelbase/controller .
ARG RUST_IMAGE=rust:1.100-bookworm
ARG BASE_IMAGE=debian:bookworm-slim
ARG ARTIFACTS=build

FROM ${RUST_IMAGE} AS build
COPY . /build
RUN /build/kubernetes/controller/collect /out

FROM ${ARTIFACTS} AS artifacts

FROM ${BASE_IMAGE} AS controller
COPY --from=artifacts /out /usr/local
USER 10001:10001
ENTRYPOINT ["ogel-kubernetes"]
