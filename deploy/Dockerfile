# To build a member's image from source, on any Debian base:
#
#   docker build -f deploy/Dockerfile -t quorate .
#
# To build it from a directory that contains a prebuilt binary:
#
#   docker build -f deploy/Dockerfile -t quorate --target prebuilt target/release
#
# Both images add the binary to the base, and the first also adds the documentation. They run as
# non-root. With `--build-arg RUN_AS=0:0`, they run as root, as etcd's image does. A release uses the
# second form, on a base with only BusyBox and the documentation (deploy/packages/build.py). See
# docs/operating/install.md.

# The build image and the runtime image must have matching C library versions. `.ci/pin-images`
# records their digests.
ARG BUILD_BASE=rust:1-bookworm
ARG RUNTIME_BASE=debian:bookworm-slim
# Only this base runs a command for a prebuilt binary. It may be that of the building processor.
ARG LAYOUT_BASE=${RUNTIME_BASE}

# A new volume inherits the owner of its directory. OpenShift runs any user, but always in group 0.
FROM ${LAYOUT_BASE} AS layout
RUN mkdir -p /layout/usr/local/bin && cd /layout && \
    volumes="var/lib/quorate var/lib/etcd bitnami/etcd" && \
    mkdir -p $volumes && chown 65532:0 $volumes && chmod 775 $volumes && \
    for name in etcd etcdctl etcdutl; do ln -s quorate usr/local/bin/$name || exit; done

FROM ${RUNTIME_BASE} AS member
COPY --from=layout /layout/ /
# Any setting of the user overrides these defaults. The first directories are those of Bitnami's and
# etcd's images, and apply only if they have data or a volume. A new member serves the default client
# address only with a root password, client certificates, or ALLOW_NONE_AUTHENTICATION=yes. A single
# member without peer settings closes the peer port.
ENV PATH=/usr/local/bin:/usr/bin:/bin \
    QUORATE_DEFAULTS="--data-dir=/bitnami/etcd/data \
      --data-dir=/var/lib/etcd/NAME.etcd --data-dir=/var/lib/etcd \
      --data-dir=/var/lib/quorate/data \
      --listen-client-urls=http://0.0.0.0:2379 \
      --listen-peer-urls-default=http://0.0.0.0:2380 \
      --listen-metrics-urls=http://127.0.0.1:2381"
# With this variable, `quorate dev` explains how to reach its members from the host.
ENV QUORATE_IN_CONTAINER=true
# The user ID is numeric so that Kubernetes can verify that it is not root.
ARG RUN_AS=65532:65532
USER ${RUN_AS}
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
EXPOSE 2379 2380
# The check needs no certificate and no user.
HEALTHCHECK --interval=5s --timeout=5s --retries=6 --start-period=10m CMD ["quorate", "probe"]
# On this signal, the member transfers leadership and shuts down gracefully.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/quorate"]
CMD ["serve"]

FROM member AS prebuilt
ARG BINARY=quorate
COPY ${BINARY} /usr/local/bin/quorate

FROM ${BUILD_BASE} AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p quorate && cp target/release/quorate /quorate

FROM member
# A continuous backup verifies its S3 server with these CAs. The pattern allows a base without them.
COPY --from=build /etc/ssl/certs/ca-certificates.cr[t] /etc/ssl/certs/
COPY --from=build /source/docs /usr/share/doc/quorate/docs
COPY --from=build /quorate /usr/local/bin/quorate
