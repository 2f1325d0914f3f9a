# The relay as one static binary: no shell, no package manager, no root. It needs BuildKit: Docker 23 or newer, or
# DOCKER_BUILDKIT=1.
# docker build --build-arg COMMIT=$(git rev-parse HEAD) -t outbox-relay .
# `make release` reads the version of Go from the next line, so that image and archives have the same.
FROM --platform=$BUILDPLATFORM golang:1.26.12-alpine AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN --mount=type=cache,target=/go/pkg/mod go mod download
COPY . .
ARG VERSION="" COMMIT="" TARGETOS TARGETARCH
RUN --mount=type=cache,target=/go/pkg/mod --mount=type=cache,target=/root/.cache/go-build \
    CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH \
    go build -trimpath -ldflags "-s -w -X main.version=$VERSION -X main.commit=$COMMIT" -o /image/outbox-relay .
# The same commit gives the same layer, so no file has the time of the build. /var/tmp is for verify.
RUN mkdir -p /image/etc/ssl/certs /image/var/tmp && chmod 1777 /image/var/tmp && cp /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs && find /image -exec touch -d @0 {} +

FROM scratch
ARG VERSION="" COMMIT=""
LABEL org.opencontainers.image.title="outbox-relay" \
      org.opencontainers.image.description="Publishes a Postgres outbox table to NATS JetStream" \
      org.opencontainers.image.licenses="MIT" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$COMMIT"
COPY --from=build /image /
USER 65534:65534
ENV OUTBOX_HTTP_ADDR=:8080
EXPOSE 8080
HEALTHCHECK --interval=10s --timeout=6s --start-period=10s CMD ["/outbox-relay", "healthcheck"]
ENTRYPOINT ["/outbox-relay"]
CMD ["run"]
