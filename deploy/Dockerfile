# To build a member's image from source, on any Debian base:
#
#   docker build -f deploy/Dockerfile -t quorate .
#
# To build it from a directory that contains a prebuilt binary:
#
#   docker build -f deploy/Dockerfile -t quorate --target prebuilt target/release
#
# Both images contain only the base and the binary, and run as non-root. A release uses the second
# form, on a base with only BusyBox (deploy/packages/build.py). See docs/deploying/install.md.

# The build image and the runtime image must have matching C library versions.
ARG BUILD_BASE=rust:1-bookworm
ARG RUNTIME_BASE=debian:bookworm-slim

# The member's stages run no command, so they build for any processor without an emulator.
FROM ${RUNTIME_BASE} AS empty
WORKDIR /empty

FROM ${RUNTIME_BASE} AS member
# The user ID is numeric so that Kubernetes can verify that it is not root.
COPY --from=empty --chown=65532:65532 /empty /var/lib/quorate
# The peer URL is only a default, so a single member without peer settings closes that port.
ENV PATH=/usr/local/bin:/usr/bin:/bin \
    QUORATE_DATA_DIR=/var/lib/quorate/data \
    QUORATE_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
    QUORATE_LISTEN_PEER_URLS_DEFAULT=http://0.0.0.0:2380 \
    QUORATE_LISTEN_METRICS_URLS=http://127.0.0.1:2381
USER 65532:65532
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
EXPOSE 2379 2380
# The check uses the metrics URL, so it needs no certificate and no user.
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
COPY --from=build /quorate /usr/local/bin/quorate
