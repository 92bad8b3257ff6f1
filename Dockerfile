FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY . .
ARG TARGETARCH
# A release sets the version. Otherwise it is what Go records.
ARG VERSION
ENV GOCACHE=/go/pkg/cache
RUN --mount=type=cache,target=/go/pkg \
    GOARCH=$TARGETARCH make static BIN=out/image VERSION=$VERSION && mkdir -p out/image/empty && \
    go run ./tools/release notices out/image/THIRD_PARTY_NOTICES

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /usr/share/zoneinfo /usr/share/zoneinfo
COPY --from=build /src/LICENSE /usr/share/doc/spillway/LICENSE
COPY --from=build /src/out/image/THIRD_PARTY_NOTICES /usr/share/doc/spillway/THIRD_PARTY_NOTICES
COPY --from=build /src/out/image/spillway /usr/local/bin/spillway
COPY --from=build --chown=65532:65532 /src/out/image/empty /tmp
COPY --from=build --chown=65532:65532 /src/out/image/empty /var/lib/spillway
USER 65532:65532
# The data is in spillway-data below it.
WORKDIR /var/lib/spillway
VOLUME /var/lib/spillway
# On this address the server does not start without a token.
ENV SPILLWAY_LISTEN=:8080
EXPOSE 8080
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["/usr/local/bin/spillway", "health"]
ENTRYPOINT ["/usr/local/bin/spillway"]
CMD ["serve"]
